"""Checks that a group keeps its rate of sends, starting with an empty and a full page cache.

It fails if an interval of ten seconds has less than 0.8 of the median. A fixed computation and a run of the
disk alone show how much the machine itself varies. The disk needs space for three logs of --retention and two
more segments each.
"""

import json
import os
from argparse import Namespace
from contextlib import nullcontext
from itertools import product
from statistics import median

from bench import loads, machine
from bench.systems import LOAD_EXTRA_SECONDS, System, check_sends, new_folder, raftmq
from lib.commands import Failure, find_raftmq, note
from lib.reports import publish, table

OPTIONS = {"--seconds": 600, "--retention": "8GiB", "--write": False}
LOADS = {"4 × 64 × 4,096": loads.sends(4, 64, 4096), "4 × 256 × 1,024": loads.sends(4, 256, 1024)}
INTERVAL = 10
SHARE_MIN = 0.8
HEADING = ["load", "page cache at the start", "median sends a second", "slowest interval, times that",
           f"intervals below {SHARE_MIN}", "processor's slowest interval, times its fastest"]


def measure(system: System, load: str, seconds: int) -> tuple[list[float], list[float]]:
    """Returns the sends a second and the processor's speed in each interval."""
    starts = range(0, seconds - INTERVAL + 1, INTERVAL)
    with system.start(f"{load} --warmup 0 --seconds {seconds}") as sending:
        speeds = [machine.processor_speed(INTERVAL) for _ in starts if sending.is_running()]
        counts = check_sends(json.loads(sending.output(LOAD_EXTRA_SECONDS)))["acked_by_second"]
    return [sum(counts[at : at + INTERVAL]) / INTERVAL for at in starts], speeds


def main(args: Namespace) -> bool:
    if args.seconds < INTERVAL:
        raise Failure(f"--seconds has to be at least {INTERVAL}")
    binary = find_raftmq()
    rows = []
    is_steady = True
    for load, cache in product(LOADS, ("empty", "full")):
        with machine.full_page_cache() if cache == "full" else nullcontext(), new_folder() as folder:
            with raftmq(binary, folder, f"-- --retention-bytes {args.retention}") as system:
                free = os.sysconf("SC_AVPHYS_PAGES") / os.sysconf("SC_PHYS_PAGES")
                rates, speeds = measure(system, LOADS[load], args.seconds)
        note(f"{load}, {cache}:", *map(round, rates))
        usual = median(rates)
        slow = sum(rate < SHARE_MIN * usual for rate in rates)
        is_steady &= slow == 0
        rows.append([load, f"{cache}, {free:.0%} of the memory free", f"{usual:,.0f}",
                     f"{min(rates) / usual:.2f}", f"{slow} of {len(rates)}",
                     f"{min(speeds) / max(speeds):.2f}"])
    disk = machine.direct_write_rates(max(args.seconds // 4 // INTERVAL, 1), INTERVAL)
    text = (
        f"Runs of {args.seconds} s in intervals of {INTERVAL} s. Each member keeps {args.retention} of log.\n"
        f"\n{table(HEADING, rows)}\n"
        f"The disk alone takes {median(disk):.0f} MB/s from three threads that sync each 512 KiB: the median "
        f"of {len(disk)} intervals, which range from {min(disk):.0f} to {max(disk):.0f}.\n"
    )
    publish(text, "bench-steady", args.write)
    return is_steady
