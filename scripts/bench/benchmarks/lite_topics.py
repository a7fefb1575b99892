"""Measures a group with a million lite topics: its memory, failover, start, sends and receives.

Each figure is compared in alternating rounds with a second group or with an ordinary topic. The default takes
about four minutes; `--children 2000 --rounds 1` only shows that it works.
"""

import os
import signal
import threading
import time
from argparse import Namespace
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from statistics import median
from typing import NamedTuple

from bench.rounds import Results, in_turn, with_range
from bench.systems import PORT_OFFSET, SECOND_OFFSET, RaftMq, new_folder, raftmq
from bench.usage import CpuMeter, measure_sends, memory_mib
from lib.broker_group import NODES
from lib.commands import Failure, find_raftmq, note, retry, wait_until
from lib.reports import publish, table

OPTIONS = {"--children": 1_000_000, "--rounds": 5, "--write": False}
PARENT = "chats"
ORDINARY = "ordinary"
READER = "everything"
ACTIVE_CHILDREN = 1000
RECEIVES = 10_000
GRPC_SENDS = 20_000
REMOTING_SECONDS = 1
ALONE = "--connections 1 --in-flight 1"
BUSY = "--connections 4 --in-flight 64"
POLL_SECONDS = 0.01
SEGMENT_BYTES = 1 << 30
LARGE_BODY_BYTES = 64 << 10
MEMORY_MIB_MAX = 300


class Row(NamedTuple):
    title: str
    baseline: str
    load: str
    figure: str
    at_least: float | None = None
    at_most: float | None = None


ROWS = [
    Row("kill to the first send, in ms", "empty broker group", "failover", "send_ms", at_most=1.5),
    Row("kill to the first receive, in ms", "empty broker group", "failover", "receive_ms", at_most=1.5),
    Row("start until the node is ready, in ms", "empty broker group", "failover", "start_ms"),
    Row("gRPC sends a second", "ordinary topic", "grpc", "rate", at_least=0.7),
    Row("remoting sends a second", "ordinary topic", "remoting", "rate", at_least=0.7),
    # The margin is for noise. A cost that grew with the children would be far above it.
    Row("nodes' CPU time for a receive, in µs", f"{ACTIVE_CHILDREN:,} lite topics", "receive", "servers_us",
        at_most=1.2),
]


class Workload:
    """A parent on a broker group, and a consumer group that reads all its lite topics."""

    def __init__(self, system: RaftMq) -> None:
        self.system = system
        self.group = system.group
        self.group.command("topic", "create", ORDINARY)
        self.group.command("topic", "create", PARENT, "--attribute", "message.type=LITE")
        wildcard = ["--attribute", f"lite.bind.topic={PARENT}", "--attribute", "lite.sub.wildcard=true"]
        self.group.command("group", "create", READER, *wildcard)

    def grpc(self, load: str, node: int | None = None) -> float:
        """Runs a load, by default on the leader, and returns its rate."""
        address = self.group.client_address(node or self.system.leader + 1)
        return float(replace(self.system, address=address, address_flag="--addr").run(load)["acked_per_s"])

    def lite(self, load: str, children: int, messages: int, node: int | None = None) -> float:
        names = f"--topic {PARENT} --group {READER}"
        return self.grpc(f"grpc {names} --children {children} --messages {messages} --load {load}", node)

    def fill(self, children: int) -> None:
        for load in (f"send {BUSY}", "receive"):
            note(f"{children:,} lite topics, {load}: {self.lite(load, children, children):,.0f} a second")

    def memory_mib(self) -> float:
        """Returns the memory of the largest node. The files name a node even while it starts."""
        sizes = []
        for node in NODES:
            with suppress(Failure, OSError, IndexError):
                sizes.append(memory_mib(int((self.group.folder / f"n{node}.pid").read_text().split()[0])))
        if not sizes:
            raise Failure(f"no node in {self.group.folder} runs; see their logs")
        return max(sizes)

    def purge_segment(self) -> None:
        """Lets the log roll and delete a segment, which takes a snapshot of all lite topics."""
        sends = f"--topic {ORDINARY} --body-size {LARGE_BODY_BYTES} --in-flight 8 --seconds 1"
        self.system.fill(sends, SEGMENT_BYTES // LARGE_BODY_BYTES)
        self.group.command("settings", "set", "retention_bytes", SEGMENT_BYTES, "--yes")
        wait_until(lambda: self.group.log_start() > 0, "every node has deleted a segment")

    def measure_receives(self) -> dict[str, float]:
        self.lite(f"send {BUSY}", ACTIVE_CHILDREN, RECEIVES)
        meter = CpuMeter(self.system)
        self.lite("receive --batch 1", ACTIVE_CHILDREN, RECEIVES)
        meter.stop()
        return meter.per_message(RECEIVES)

    def measure_failover(self) -> dict[str, float]:
        leader = self.system.leader + 1
        survivor = leader % len(NODES) + 1
        killed = time.monotonic()
        os.kill(self.system.pids[self.system.leader], signal.SIGKILL)
        retry(lambda: self.lite(f"send {ALONE}", 1, 1, survivor), pause=POLL_SECONDS)
        sent = time.monotonic()
        retry(lambda: self.lite(f"receive {ALONE}", 1, 1, survivor), pause=POLL_SECONDS)
        received = time.monotonic()
        self.group.cluster("start", leader)
        retry(lambda: self.group.command("admin", "ready", node=leader), pause=POLL_SECONDS)
        seconds = {"send": sent - killed, "receive": received - killed, "start": time.monotonic() - received}
        # The new leader's pass over the lite topics must not slow down the next round.
        self.lite(f"wait --seconds 2 {ALONE}", 1, 1, survivor)
        self.system.read_status(self.group.cluster("status"))
        return {f"{name}_ms": 1000 * value for name, value in seconds.items()}


@contextmanager
def new_workload(binary: Path, offset: int) -> Iterator[Workload]:
    with new_folder() as folder, raftmq(binary, folder, offset=offset) as system:
        yield Workload(system)


@contextmanager
def sample_memory(workload: Workload) -> Iterator[list[float]]:
    """Yields a list that grows during the block. The kernel's own peak would include mapped files."""
    samples = [workload.memory_mib()]
    is_over = threading.Event()

    def sample() -> None:
        while not is_over.wait(2 * POLL_SECONDS):
            samples.append(workload.memory_mib())

    thread = threading.Thread(target=sample)
    thread.start()
    try:
        yield samples
    finally:
        is_over.set()
        thread.join()


def compare(full: Workload, children: int, rounds: int) -> Results:
    results = Results()
    with new_workload(full.system.generator, SECOND_OFFSET) as small:
        small.fill(ACTIVE_CHILDREN)
        workloads = {"lite": full, "baseline": small}
        for side in in_turn(workloads, rounds):
            results.add(side, "receive", workloads[side].measure_receives())
    with new_workload(full.system.generator, SECOND_OFFSET) as empty:
        workloads = {"lite": full, "baseline": empty}
        for side in in_turn(workloads, rounds):
            results.add(side, "failover", workloads[side].measure_failover())
    # Sends come last, as they leave a backlog.
    loads = {"lite": f"--topic {PARENT} --children {children}", "baseline": f"--topic {ORDINARY}"}
    for side in in_turn(loads, rounds):
        results.add(side, "grpc", {"rate": full.grpc(f"grpc {loads[side]} {BUSY} --messages {GRPC_SENDS}")})
        results.add(side, "remoting", measure_sends(full.system, f"{loads[side]} {BUSY}", REMOTING_SECONDS))
    return results


def cells_of(row: Row, results: Results) -> list[str]:
    ratios = results.ratios("lite", "baseline", row.load, row.figure)
    limit = "–"
    if row.at_least:
        limit = f"at least {row.at_least}" + ", missed" * (median(ratios) < row.at_least)
    elif row.at_most:
        limit = f"at most {row.at_most}" + ", missed" * (median(ratios) > row.at_most)
    own, other = (f"{results.median(side, row.load, row.figure):,.0f}" for side in ("lite", "baseline"))
    return [row.title, own, f"{row.baseline}: {other}", with_range(ratios, ".2f"), limit]


def main(args: Namespace) -> bool:
    if args.children < ACTIVE_CHILDREN:
        raise Failure(f"--children needs at least {ACTIVE_CHILDREN}, as the receives use that many")
    with new_workload(find_raftmq(), PORT_OFFSET) as full, sample_memory(full) as samples:
        full.fill(args.children)
        consumed = full.memory_mib()
        results = compare(full, args.children, args.rounds)
        note(f"the peak before a segment is deleted: {max(samples):,.0f} MiB")
        full.purge_segment()
    rows = [
        [f"memory {when}, in MiB", f"{mib:,.0f}", f"empty broker group: {samples[0]:,.0f}", "–",
         f"under {MEMORY_MIB_MAX} MiB" + ", missed" * (mib >= MEMORY_MIB_MAX)]
        for when, mib in (("when all is consumed", consumed), ("at its peak", max(consumed, *samples)))
    ]
    rows += [cells_of(row, results) for row in ROWS]
    heading = ["figure", f"{args.children:,} lite topics", "compared with", "median ratio (range)", "goal"]
    publish(table(heading, rows), "bench-lite-topics", args.write)
    return not any(row[-1].endswith("missed") for row in rows)
