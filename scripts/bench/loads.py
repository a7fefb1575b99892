"""The loads that several benchmarks run. Each kind of load has its own topic."""

import re
from typing import NamedTuple

from bench.systems import Report
from lib.commands import Failure, note

# Connections, sends in flight on each, and bytes of a body.
SENDS = [(1, 1, 128), (1, 64, 128), (4, 64, 128), (4, 256, 128), (4, 256, 1024), (4, 64, 4096)]
WARM_UP = "--topic send --connections 4 --in-flight 256 --warmup 1"
DRAIN = "drain --topic drain --fill 400000 --connections 8 --batch 32 --body-size 128"
LATENCIES = ("p50_us", "p99_us")
LEGEND = "send: connections x in flight x body; drain: connections x batch x body"


class Load(NamedTuple):
    name: str
    arguments: str
    figures: tuple[str, ...] = ("acked_per_s",)  # "a.b" is the figure b of the report's object a.
    counter: str = "put_messages"  # This counter of the nodes has the load's messages.

    def pick(self, report: Report) -> dict[str, float]:
        if report.get("errors"):
            note(f"{self.name}: {report['errors']} errors, such as {report.get('first_error')}")
        paths = {figure: figure.rpartition(".") for figure in self.figures}
        return {figure: report.get(part, report)[name] for figure, (part, _, name) in paths.items()}


def sends(connections: int, in_flight: int, size: int) -> str:
    return f"--connections {connections} --in-flight {in_flight} --body-size {size}"


def select(pattern: str, seconds: float, *more: Load) -> list[Load]:
    """Returns those of the common loads and of `more` whose names match."""
    timed = f"--seconds {seconds} --warmup 1"
    single, *concurrent = (
        Load("send {} x {} x {} B".format(*shape), f"--topic send {sends(*shape)} {timed}") for shape in SENDS
    )
    loads = [
        *concurrent,
        single._replace(figures=LATENCIES),
        Load("drain 8 x 32 x 128 B", f"{DRAIN} --seconds {seconds} --warmup 2", ("messages_per_s",),
             "get_messages"),
        Load("delivery, 128 B", "latency --topic latency --repeats 1000 --body-size 128", LATENCIES),
        Load("transactions 4 x 64 x 128 B", f"transactions --topic transactions {sends(4, 64, 128)} {timed}"),
        *more,
    ]
    try:
        if selected := [load for load in loads if re.search(pattern, load.name)]:
            return selected
    except re.error as error:
        raise Failure(f"--loads needs a regular expression: {error}") from None
    raise Failure(f"--loads '{pattern}' matches none of: {'; '.join(load.name for load in loads)}")
