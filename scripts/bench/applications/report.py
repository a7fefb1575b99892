"""Turns a file of raw results into the section of the report."""

import json
import textwrap
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from statistics import median

from bench.applications.rows import Row, all_rows
from bench.applications.servers import PEERS
from bench.systems import Report
from lib.commands import Failure
from lib.reports import table

UNKNOWN = "–"
# A consumer has kept up if at most this share of the messages waits for it when the sends end.
BACKLOG_SHARE_MAX = 0.1
# A system has held the fixed rate if it has acknowledged at least this share of it.
FIXED_RATE_SHARE_MIN = 0.9
RATE = "acked_per_s"
PERCENTILES = ["p50_us", "p99_us", "p999_us"]
# The comparisons in which a lower figure is better, as (row, figure, title); None stands for every row.
COSTS = [(None, "servers_us", "CPU time"), ("fixed-rate", "delivery_p50_us", "median delivery latency"),
         ("fixed-rate", "delivery_p99_us", "p99 delivery latency")]


def number(value: float) -> str:
    return f"{value:.2g}" if value < 0.1 else f"{value:,.{(value < 100) + (value < 10)}f}"


def with_range(values: list[float]) -> str:
    if len(values) < 2:
        return number(values[0]) if values else UNKNOWN
    return f"{number(median(values))} ({number(min(values))}–{number(max(values))})"


def wrap(text: str, indent: str = "") -> str:
    return textwrap.fill(text, 110, subsequent_indent=indent, break_on_hyphens=False) + "\n"


def bullets(title: str, items: Iterable[str]) -> str:
    text = "".join(wrap(f"* {item}", "  ") for item in items)
    return f"{wrap(title + ':')}\n{text}" if text else wrap(f"{title}: none.")


def has_lagged(sample: Report) -> bool:
    return "backlog" in sample and sample["backlog"] > BACKLOG_SHARE_MAX * sample["acked"]


class Section:
    def __init__(self, file: Path) -> None:
        try:
            self.records: list[Report] = [json.loads(line) for line in file.read_text().splitlines()]
            self.settings = self.select(kind="settings")[0]
        except (ValueError, IndexError, AttributeError):
            raise Failure(f"{file} is not the results.jsonl of a run") from None
        self.ours: list[str] = list(self.settings["binaries"])
        self.titles = {name: f"RaftMQ, {name}" for name in self.ours}
        self.titles |= {name: PEERS[name] for name in self.settings["peers"]}
        self.rows = [row for row in all_rows(self.settings["rate"]) if row.name in self.settings["rows"]]
        self.saturated = [row for row in self.rows if row.name != "fixed-rate"]

    def select(self, **fields: str) -> list[Report]:
        return [record for record in self.records if fields.items() <= record.items()]

    def values(self, system: str, row: Row, figure: str) -> dict[int, float]:
        """Returns a figure by round, for the rounds that have it."""
        samples = self.select(system=system, row=row.name)
        return {sample["round"]: sample[figure] for sample in samples if figure in sample}

    def ratios(self, other: str, row: Row, figure: str) -> list[float]:
        """Divides the first binary's figure by another system's. Only the binaries share their rounds."""
        ours, theirs = self.values(self.ours[0], row, figure), self.values(other, row, figure)
        if other in self.ours:
            return [ours[key] / theirs[key] for key in ours if theirs.get(key)]
        divisor = median(theirs.values()) if theirs else None
        return [median(ours.values()) / divisor] if ours and divisor else []

    def medians(self, *figures: str, unit: int = 1) -> Callable[[str, Row], str]:
        def cell(system: str, row: Row) -> str:
            found = [self.values(system, row, figure).values() for figure in figures]
            return " / ".join(number(median(values) / unit) for values in found) if all(found) else UNKNOWN

        return cell

    def rate_cell(self, system: str, row: Row) -> str:
        samples = self.select(system=system, row=row.name)
        is_flawed = any(has_lagged(one) or one["errors"] or one.get("undelivered") for one in samples)
        marks = "†" * any(not one["steady"] for one in samples) + "‡" * is_flawed
        return f"{with_range([one[RATE] for one in samples])} {marks}".strip()

    def memory_cell(self, system: str, row: Row) -> str:
        values = self.values(system, row, "memory_mib").values()
        return number(max(values)) if values else UNKNOWN

    def grid(self, title: str, systems: list[str], rows: list[Row], cell: Callable[[str, Row], str]) -> str:
        if not systems or not rows:
            return ""
        lines = ([self.titles[system], *(cell(system, row) for row in rows)] for system in systems)
        return f"{wrap(title)}\n" + table(["system", *(row.title for row in rows)], lines)

    def losses(self) -> Iterator[str]:
        for row in self.rows:
            costs = [(figure, title) for name, figure, title in COSTS if name in (None, row.name)]
            for peer in self.settings["peers"]:
                lost = [
                    f"{number(ratio)} times its {title}"
                    for figure, title in [(RATE, "rate")] * (row in self.saturated) + costs
                    for ratio in self.ratios(peer, row, figure)
                    if (ratio < 1 if figure == RATE else ratio > 1)
                ]
                if lost:
                    yield f"{row.title}, against {PEERS[peer]}: {', '.join(lost)}."

    def flaws(self, system: str, row: Row) -> Iterator[str]:
        samples = self.select(system=system, row=row.name)
        if errors := sum(one["errors"] for one in samples):
            yield f"{errors:,} sends failed and {sum(one['acked'] for one in samples):,} succeeded"
        if undelivered := sum(one.get("undelivered", 0) for one in samples):
            yield f"{undelivered:,} messages had not arrived when the wait ended"
        if rates := [one["delivered_per_s"] for one in samples if has_lagged(one)]:
            yield (f"the consumer fell behind in {len(rates)} of {len(samples)} rounds, and got "
                   f"{median(rates):,.0f} a second until it had caught up")
        if row not in self.saturated and samples:
            if (lowest := min(one[RATE] for one in samples)) < FIXED_RATE_SHARE_MIN * self.settings["rate"]:
                yield f"a round reached only {lowest:,} a second"
        if 0 < len(samples) < self.settings["rounds"]:
            yield f"only {len(samples)} of {self.settings['rounds']} rounds were measured"

    def problems(self) -> Iterator[str]:
        for system, title in self.titles.items():
            for row in self.rows:
                if flaws := list(self.flaws(system, row)):
                    yield f"{title}; {row.title}: {'; '.join(flaws)}."
            for failure in self.select(kind="failure", system=system):
                yield f"{title} did not finish: {failure['reason'].splitlines()[-1][:200]}"

    def warm_ups(self) -> str:
        lines = [
            [f"{one['client']} client with {self.titles[one['system']]}", one["seconds"],
             "yes" if one["steady"] else "no", f"{one['compiler_cores'][-1]:.2f}"]
            for one in self.select(kind="warm-up")
        ]
        return table(["warm-up", "seconds", "steady", "cores compiling at its end"], lines) if lines else ""

    def parts(self) -> Iterator[str]:
        systems = list(self.titles)
        yield wrap(
            "Medians of {rounds} × {seconds:g} s on {cores} cores, with ranges. ".format_map(self.settings)
            + f"{UNKNOWN} was not measured, † had not become steady, and ‡ had a problem, listed below."
        )
        yield self.grid("**Acknowledged sends a second:**", systems, self.saturated, self.rate_cell)
        if self.ours:
            first = f"RaftMQ ({self.ours[0]})"
            yield self.grid(f"**The rate of {first}**, divided by that of:", systems[1:], self.saturated,
                            lambda system, row: with_range(self.ratios(system, row, RATE)))
            if any(self.select(kind="sample", system=peer) for peer in PEERS):
                yield bullets(f"**Measured rows that {first} loses**", self.losses())
            yield self.grid(f"**The CPU time of {first}**, divided by that of:", self.ours[1:], self.rows,
                            lambda system, row: with_range(self.ratios(system, row, "servers_us")))
        yield self.grid("**The cost of a message** in all servers, as µs of CPU time / context switches:",
                        systems, self.rows, self.medians("servers_us", "switches"))
        yield self.grid("**The latency of a send** in ms, as p50 / p99 / p99.9:", systems, self.rows,
                        self.medians(*PERCENTILES, unit=1000))
        yield self.grid("**The latency of a delivery** in ms, as p50 / p99 / p99.9:", systems,
                        [row for row in self.rows if row not in self.saturated],
                        self.medians(*(f"delivery_{name}" for name in PERCENTILES), unit=1000))
        yield self.grid("**The memory of a node** in MiB, without mapped files; the highest of any node:",
                        self.ours, self.rows, self.memory_cell)
        yield bullets("**Failures, and consumers that fell behind**", self.problems())
        yield self.warm_ups()

    def text(self) -> str:
        return "\n".join(filter(None, self.parts()))
