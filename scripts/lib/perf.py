"""Watches a running process with perf for the duration of a block. The results are there after the block."""

import signal
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from lib.commands import Failure, run, start

ATTACH_SECONDS = 0.5
END_SECONDS = 60


@contextmanager
def attached(pid: int, file: Path, *words: str) -> Iterator[None]:
    with start("perf", *words, "--pid", pid, "--output", file) as perf:
        time.sleep(ATTACH_SECONDS)
        if not perf.is_running():
            raise Failure(f"perf has ended: {perf.output()}")
        yield
        perf.process.send_signal(signal.SIGINT)
        perf.process.wait(END_SECONDS)


@contextmanager
def sampling(pid: int, folder: Path) -> Iterator[list[str]]:
    """Yields the samples, each with the name of its thread and the functions on its stack."""
    stacks: list[str] = []
    file = folder / f"{pid}.samples"
    options = ["--no-buildid", "--event", "cpu-clock", "--freq", "1000", "--call-graph", "dwarf,32768"]
    with attached(pid, file, "record", *options):
        yield stacks
    text = run("perf", "script", "--input", file, "--no-inline", "--fields", "comm,ip,sym")
    stacks += text.strip().split("\n\n")


@contextmanager
def counting(pid: int, folder: Path, events: Iterable[str]) -> Iterator[dict[str, int]]:
    counts: dict[str, int] = {}
    file = folder / f"{pid}.counts"
    with attached(pid, file, "stat", "--field-separator", ",", "--event", ",".join(events)):
        yield counts
    rows = [line.split(",") for line in file.read_text().splitlines() if line[:1].isdigit()]
    counts.update({row[2]: int(row[0]) for row in rows})
