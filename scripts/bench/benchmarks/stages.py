"""Measures the CPU time for a message in each stage of a broker group that only one core can run.

The slowest stage limits a broker group on a machine with many cores. This needs perf with the right to read
tracepoints, and a binary with symbols in RAFTMQ_BIN: `cargo build --profile profiling` makes one.
"""

import re
from argparse import Namespace
from collections import Counter
from pathlib import Path
from typing import NamedTuple

from bench.loads import sends
from bench.rounds import Results, in_turn
from bench.systems import RaftMq, new_folder, raftmq
from bench.usage import CpuMeter
from lib.commands import Failure, find_raftmq, need, note
from lib.perf import counting, sampling
from lib.reports import publish, table

OPTIONS = {"--seconds": 2.0, "--rounds": 3, "--threads": 4, "--write": False}
SIZES = {"128 B": 128, "1 KiB": 1024}
POPPED_MAX = 80_000
EVENTS = {"wake-ups of threads": "sched:sched_waking", "futex calls": "syscalls:sys_enter_futex"}
PARALLEL = "the leader's other work, mostly connections"


class Stage(NamedTuple):
    name: str
    # A sample belongs to the first stage whose pattern is in the name of its thread or in its stack.
    pattern: str
    instances: int = 1


APPEND = Stage("the append, which is part of the core", "EntryWriter|CommitLog::append")
CORE = Stage("openraft's core", "RaftCore")
LEADER_STAGES = [
    Stage("the proposer, and its lock", "Proposer::|client_write_ff"),
    APPEND,
    CORE,
    Stage("one replication stream", "ReplicationCore", instances=2),
    Stage("the flush", "raftmq-flush"),
    Stage("answers to senders", "BatchCompletion|StoredBatches"),
    Stage("reput", "raftmq-reput"),
    Stage("the rounds of pops", "pop::rounds"),
    Stage("applying changes to the tables", "state_machine|::sm::worker"),
    Stage("one producer's keys, under their lock", "ProducerKeys"),
    Stage("waiting for any lock", r"lock(_shared|_exclusive)?_slow|lock_contended"),
]
FOLLOWER_STAGES = [
    Stage("a follower's core, with its append", "RaftCore"),
    Stage("a follower's connection to the leader", "EndpointInner"),
]
STAGES = [stage.name for stage in LEADER_STAGES + FOLLOWER_STAGES]


def divide(total_us: float, stacks: list[str], stages: list[Stage]) -> dict[str, float]:
    """Divides the CPU time of a process among the stages, by their shares of the samples."""
    counts = Counter(
        next((stage for stage in stages if re.search(stage.pattern, stack)), None) for stack in stacks
    )
    if not any(CORE.pattern in stack for stack in stacks):
        raise Failure("no sample is from openraft: name a binary with symbols in RAFTMQ_BIN")
    counts[CORE] += counts[APPEND]
    sample_us = total_us / len(stacks)
    costs = {stage.name: counts[stage] * sample_us / stage.instances for stage in stages}
    return costs | {PARALLEL: counts[None] * sample_us}


def messages_of(system: RaftMq, load: str) -> int:
    report = system.run(load)
    if report["errors"] or not report["acked"]:
        raise Failure(f"the load has failed: {report}")
    return int(report["acked"])


def measure(system: RaftMq, folder: Path, load: str) -> tuple[int, dict[str, float]]:
    """Runs a load twice, as sampling takes CPU time. Returns the messages of both runs, and the figures."""
    leader = system.pids[system.leader]
    follower = system.pids[system.leader - 1]
    with sampling(leader, folder) as of_leader, sampling(follower, folder) as of_follower:
        sampled = messages_of(system, load)
    with counting(leader, folder, EVENTS.values()) as counts:
        meter = CpuMeter(system)
        messages = messages_of(system, load)
        meter.stop()
    costs = meter.per_message(messages)
    figures = divide(costs["follower_us"], of_follower, FOLLOWER_STAGES)
    figures |= divide(costs["leader_us"], of_leader, LEADER_STAGES)
    figures |= {name: 1000 * counts[event] / messages for name, event in EVENTS.items()}
    return sampled + messages, figures


def cell(us: float) -> str:
    """A dash means that no sample was from a stage."""
    return f"{us:.2f}" if us else "–"


def main(args: Namespace) -> None:
    need("perf")
    results = Results()
    with new_folder() as folder, raftmq(find_raftmq(), folder, f"-- --threads {args.threads}") as system:
        system.send(f"{sends(4, 256, 128)} --seconds 2")
        for turn, size in enumerate(in_turn(SIZES, args.rounds)):
            topic = f"--topic stages-{turn}"
            sent, figures = measure(
                system, folder, f"{topic} {sends(4, 256, SIZES[size])} --warmup 0 --seconds {args.seconds}"
            )
            results.add("send", size, figures)
            _, figures = measure(
                system, folder, f"pop {topic} --consumers 16 --messages {min(sent // 3, POPPED_MAX)}"
            )
            results.add("pop", size, figures)
    columns = [(load, size) for load in ("send", "pop") for size in SIZES]
    if missing := [
        name for name in STAGES if not any(any(results[load, size, name]) for load, size in columns)
    ]:
        note(f"no sample is from {'; '.join(missing)}: check that the patterns still match the code")
    rows = [
        [name, *(cell(results.median(*column, name)) for column in columns)] for name in [*STAGES, PARALLEL]
    ]
    rows += [
        [f"{name} for 1,000 messages", *(f"{results.median(*column, name):.0f}" for column in columns)]
        for name in EVENTS
    ]
    slowest = [max(results.median(*column, name) for name in STAGES) for column in columns]
    rows.append(["**projected messages a second**", *(f"**{round(1e6 / us, -4):,.0f}**" for us in slowest)])
    publish(table(["µs for a message", *map(", ".join, columns)], rows), "bench-stages", args.write)
