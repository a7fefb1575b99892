"""Measures held pulls: the latency by the pause between sends, and many consumers on one node."""

from argparse import Namespace

from bench.systems import new_folder, raftmq
from lib.commands import find_raftmq
from lib.reports import publish, table

OPTIONS = {"--repeats": 1000, "--seconds": 10.0, "--write": False}


def main(args: Namespace) -> None:
    with new_folder() as folder, raftmq(find_raftmq(), folder) as system:
        rows = []
        for pause in (1, 2, 5, 10, 50):
            report = system.run(f"latency --pause-ms {pause} --repeats {args.repeats}")
            rows.append([pause, f"{report['p50_us'] / 1000:.2f}", f"{report['p99_us'] / 1000:.2f}"])
        publish(table(["pause, ms", "median, ms", "99th percentile, ms"], rows), "bench-latency", args.write)
        rows = []
        leader = system.pids[system.leader]
        for rate in (20, 200):
            report = system.run(f"fanout --rate {rate} --seconds {args.seconds} --pid {leader}")
            latency = f"{report['p50_us'] / 1000:.3g}, {report['p99_us'] / 1000:.3g}"
            memory = ", ".join(str(sample["anonymous_kib"] // 1024) for sample in report["memory"])
            rows.append([rate, f"{report['answered_per_s']:,.0f}", latency, memory])
    heading = ["messages a second", "pulls answered a second", "send: p50, p99 in ms",
               "memory without the log in MiB: at first, with held pulls, at the end"]
    publish(table(heading, rows), "bench-fanout", args.write)
