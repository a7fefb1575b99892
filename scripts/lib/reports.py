"""Formats tables and charts, and writes them into docs/reports/."""

from collections.abc import Iterable, Mapping, Sequence

from lib.commands import REPOSITORY, Failure

REPORTS = REPOSITORY / "docs/reports"
COLOURS = ["#0b6478", "#835300", "#6fcde3", "#f2c265", "#5b5f66", "#b9bec6"]


def table(heading: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    lines = [heading, ["---", *["--:"] * (len(heading) - 1)], *rows]
    return "".join(f"| {' | '.join(map(str, cells))} |\n" for cells in lines)


def write_section(page: str, marker: str, text: str) -> None:
    """Replaces the text between two markers of a report. A report without them gets a new section."""
    path = REPORTS / page
    report = path.read_text()
    if f"<!-- {marker} -->" not in report:
        title = marker.removeprefix("bench-").replace("-", " ").capitalize()
        report += f"\n## {title}\n\n<!-- {marker} -->\n<!-- end of {marker} -->\n"
    before, begin, rest = report.partition(f"<!-- {marker} -->\n")
    _, end, after = rest.partition(f"<!-- end of {marker} -->\n")
    if not end:
        raise Failure(f"{path} needs the line <!-- end of {marker} -->")
    path.write_text(f"{before}{begin}\n{text}\n{end}{after}")


def write_chart(file: str, title: str, groups: Mapping[str, Mapping[str, float]], form: str = ",.0f") -> str:
    """Writes a chart with groups of named bars, and returns the Markdown that shows it."""
    highest = max(max(bars.values()) for bars in groups.values())
    shapes = '<rect width="100%" height="100%" fill="#fff"/>\n'
    shapes += f'<text x="10" y="20" font-weight="bold">{title}</text>\n'
    y = 36
    for label, bars in groups.items():
        shapes += f'<text x="122" y="{y + 8 * len(bars) + 2}" text-anchor="end">{label}</text>\n'
        for (name, value), colour in zip(bars.items(), COLOURS, strict=False):
            width = 360 * value / highest
            shapes += f'<rect x="130" y="{y}" width="{width:.1f}" height="13" fill="{colour}"/>'
            shapes += f'<text x="{134 + width:.0f}" y="{y + 11}">{name}: {value:{form}}</text>\n'
            y += 16
        y += 12
    style = f'viewBox="0 0 720 {y}" width="720" font-family="sans-serif" font-size="12"'
    (REPORTS / file).write_text(f'<svg xmlns="http://www.w3.org/2000/svg" {style}>\n{shapes}</svg>\n')
    return f"![{title}]({file})\n"


def publish(text: str, marker: str, write: bool, page: str = "performance.md") -> None:
    print(text, flush=True)
    if write:
        write_section(page, marker, text)
