"""Measures the CPU time for a message in each stage of the leader that only one core can run.

This needs perf, and a binary with symbols in RAFTMQ_BIN: `cargo build --profile profiling` makes one.
"""

from argparse import Namespace
from collections import Counter
from pathlib import Path

from bench.loads import sends
from bench.systems import check_sends, new_folder, raftmq
from bench.usage import CpuMeter
from lib.commands import Failure, find_raftmq, need, run, start
from lib.reports import publish, table

OPTIONS = {"--seconds": 5.0, "--write": False}
LOAD = f"--topic send {sends(4, 256, 128)}"
# A sample belongs to the first stage whose text is in the name of its thread or in its stack.
STAGES = {
    "dispatch to the views": "raftmq-reput",
    "syncs": "raftmq-flush",
    "the Raft core, with the append": "RaftCore",
    "answers to senders": "BatchCompletion",
    "replication to both followers": "::replication::",
}
SPARE_SECONDS = 60


def count_samples(file: Path) -> Counter[str | None]:
    stacks = run("perf", "script", "--input", file, "--no-inline", "--fields", "comm,ip,sym").split("\n\n")
    return Counter(next((name for name, text in STAGES.items() if text in stack), None) for stack in stacks)


def main(args: Namespace) -> None:
    need("perf")
    with new_folder() as folder, raftmq(find_raftmq(), folder) as system:
        system.send(f"{LOAD} --seconds 2")
        file = folder / "perf.data"
        recording = ["--quiet", "--event", "cpu-clock", "--freq", "500", "--call-graph", "dwarf,32768"]
        leader = ["--pid", str(system.pids[system.leader]), "--", "sleep", str(args.seconds)]
        with start("perf", "record", *recording, "--output", file, *leader) as recorder:
            system.send(f"{LOAD} --seconds {args.seconds}")
            recorder.output(SPARE_SECONDS)
        # perf itself takes CPU time, so a second run gives the totals.
        meter = CpuMeter(system)
        report = check_sends(system.send(f"{LOAD} --seconds {args.seconds}"))
        meter.stop()
        samples = count_samples(file)
    if missing := [name for name in STAGES if not samples[name]]:
        raise Failure(f"no sample is from {missing[0]}: name a binary with symbols in RAFTMQ_BIN")
    costs = meter.per_message(report["acked"])
    sample_us = costs["leader_us"] / samples.total()
    stages = {name: count * sample_us for name, count in samples.most_common() if name}
    rows = [[name, f"{us:.2f}", f"{us / costs['servers_us']:.2f}"] for name, us in stages.items()]
    rows.append(["all work of the three nodes", f"{costs['servers_us']:.2f}", "1"])
    millions = 1 / max(stages.values())
    ceiling = f"The busiest stage would fill a core at {millions:.1f} million messages a second.\n"
    publish(table(["stage", "µs for a message", "share"], rows) + f"\n{ceiling}", "bench-stages", args.write)
