"""Measures the speed of a backup, alone and beside producers at full speed.

A group gets MIB of messages, 4,096 by default, and its files leave the page cache before each backup. This
needs about eight times that much disk.
"""

import shutil
import time
from argparse import Namespace
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import mean

from bench.machine import evict_files
from bench.systems import new_folder, raftmq
from lib.broker_group import BrokerGroup
from lib.commands import Failure, find_raftmq, run
from lib.reports import publish, table

OPTIONS = {"MIB": {"nargs": "?", "type": int, "default": 4096}, "--rounds": 1, "--write": False}
MESSAGES_A_MIB = 16
SENDS = f"--topic live --body-size {(1 << 20) // MESSAGES_A_MIB} --seconds 1"


def back_up(group: BrokerGroup) -> float:
    """Makes a whole backup, and returns its MiB a second."""
    place = group.folder / "backup"
    began = time.monotonic()
    group.command("backup", place)
    seconds = time.monotonic() - began
    copied = int(run("du", "-sm", place).split()[0])
    shutil.rmtree(place)
    return copied / seconds


def measure(binary: Path, mib: int) -> list[str]:
    with new_folder() as folder, raftmq(binary, folder) as system, ThreadPoolExecutor() as pool:
        system.fill(SENDS, mib * MESSAGES_A_MIB)
        evict_files(folder)
        alone = back_up(system.group)
        evict_files(folder)
        beside = pool.submit(back_up, system.group)
        rates: list[float] = []
        while not rates or not beside.done():
            rates.append(system.send(SENDS)["acked_per_s"] / MESSAGES_A_MIB)
    return [f"{rate:,.0f}" for rate in (alone, beside.result(), mean(rates))]


def main(args: Namespace) -> None:
    if args.MIB < 1:
        raise Failure(f"MIB needs a number above 0, got {args.MIB}")
    binary = find_raftmq()
    heading = [f"round with {args.MIB:,} MiB", "backup alone, MiB/s", "beside producers", "these producers"]
    rows = [[number + 1, *measure(binary, args.MIB)] for number in range(args.rounds)]
    publish(table(heading, rows), "bench-backup", args.write)
