"""Runs the same sends on RaftMQ and on NATS JetStream, each with and without sync.

It also measures the machine's limits: a server that only acknowledges, and writes with a sync. --baseline
names another binary of RaftMQ to compare. This needs Go, which builds the NATS server and its load.
"""

import re
from argparse import Namespace
from collections import Counter
from functools import partial

from bench import loads, systems
from bench.machine import describe_disk
from bench.rounds import Results, in_turn, with_range
from bench.usage import measure_sends
from lib.broker_group import BrokerGroup
from lib.commands import check_raftmq, find_raftmq
from lib.reports import publish, table, write_chart

OPTIONS = {"--rounds": 3, "--seconds": 3.0, "--baseline": "", "--write": False}
LOADS = {"{} × {} × {:,}".format(*shape): loads.sends(*shape) for shape in loads.SENDS}
SINGLE = "1 × 1 × 128"
SYNCED = ("RaftMQ", "NATS")
UNSYNCED = ("RaftMQ, no sync", "NATS, no sync")
NULL = "null server"


def log_syncs(group: BrokerGroup) -> Counter[float]:
    """Returns the number of syncs of node 1 that have taken at most each number of seconds."""
    buckets = re.findall(r'(?m)^raftmq_sync_seconds_bucket.*le="([^"]+)".* (\d+)', group.metrics(1))
    return Counter({float(bound): int(count) for bound, count in buckets})


def sync_bound_ms(syncs: Counter[float], share: float) -> str:
    return f"{1000 * min(bound for bound, count in syncs.items() if count >= share * max(syncs.values())):g}"


def report(results: Results, syncs: dict[str, Counter[float]], args: Namespace) -> str:
    def rates(load: str) -> list[str]:
        cells = [load]
        for pair in (SYNCED, UNSYNCED):
            cells += [f"{results.median(name, load, 'rate'):,.0f}" for name in pair]
            cells.append(with_range(results.ratios(*pair, load, "rate"), ".1f"))
        return [*cells, f"{results.median(NULL, load, 'rate'):,.0f}"]

    def costs(load: str) -> list[str]:
        roles = ["leader_us", "follower_us", "client_us"]
        cells = [", ".join(f"{results.median(name, load, role):.1f}" for role in roles) for name in SYNCED]
        cells.append(", ".join(sync_bound_ms(syncs[load], share) for share in (0.5, 0.99)))
        if args.baseline:
            cells.append(with_range(results.ratios("RaftMQ", "baseline", load, "cpu_us"), ".2f"))
        return [load, *cells]

    heading = ["connections × in flight × bytes", *SYNCED]
    baseline = ["CPU time of all processes, times the baseline"] if args.baseline else []
    single = {name: f"{results.median(name, SINGLE, 'p50_us'):.0f} µs" for name in (*SYNCED, NULL)}
    return (
        f"Acknowledged sends a second, as medians of {args.rounds} rounds of {args.seconds:g} s, against "
        f"NATS {systems.NATS_VERSION}. Ratios have their range.\n\n"
        + table([*heading, "ratio", *UNSYNCED, "ratio", NULL], map(rates, LOADS))
        + "\nCPU time for a message with sync, in µs: leader, one follower, client.\n\n"
        + table([*heading, "sync of the log in ms, at most: p50, p99", *baseline], map(costs, LOADS))
        + f"\nA single send with sync takes {single['RaftMQ']} with RaftMQ and {single['NATS']} with NATS, "
        f"at the median. A round trip to the null server takes {single[NULL]}.\n"
    )


def main(args: Namespace) -> None:
    baseline = args.baseline and check_raftmq(args.baseline)
    binary = find_raftmq()
    systems.build_nats()
    starts: dict[str, systems.Start] = {
        **({"baseline": partial(systems.raftmq, binary, server=baseline)} if baseline else {}),
        "RaftMQ": partial(systems.raftmq, binary),
        "NATS": partial(systems.nats, "always"),
        "RaftMQ, no sync": partial(systems.raftmq, binary, flags="-- --flush async"),
        "NATS, no sync": partial(systems.nats, "2m"),  # This is the default of NATS.
        NULL: partial(systems.null_server, binary),
    }
    results = Results()
    syncs = {load: Counter[float]() for load in LOADS}
    for name in in_turn(starts, args.rounds):
        with systems.new_folder() as folder, starts[name](folder) as system:
            group = system.group if name == "RaftMQ" and isinstance(system, systems.RaftMq) else None
            system.send(f"{LOADS[SINGLE]} --seconds 0.5")
            for load, arguments in LOADS.items():
                before = log_syncs(group) if group else Counter()
                results.add(name, load, measure_sends(system, arguments, args.seconds))
                if group:
                    syncs[load] += log_syncs(group) - before
    text = report(results, syncs, args) + describe_disk(args.seconds)
    if args.write:
        bars = {load: {one: results.median(one, load, "rate") for one in SYNCED + UNSYNCED} for load in LOADS}
        text = f"{write_chart('nats.svg', 'Acknowledged sends a second', bars)}\n{text}"
    publish(text, "bench-vs-nats", args.write)
