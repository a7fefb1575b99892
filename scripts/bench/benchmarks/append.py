"""Measures appends to a file, with write calls and with a memory map.

Writes have 16 B to 1 MiB, and no sync, one every 500 ms, or one each. --dir selects the disk. --write
replaces the plot of the report.
"""

from argparse import Namespace

from bench.systems import WORK
from lib.commands import find_raftmq, run
from lib.reports import REPORTS

OPTIONS = {"--dir": str(WORK), "--file-mib": 256, "--seconds": 0.5, "--rounds": 3, "--write": False}


def main(args: Namespace) -> None:
    sizes = ["--file-mib", args.file_mib, "--seconds", args.seconds, "--rounds", args.rounds]
    chart = (REPORTS if args.write else WORK) / "append.svg"
    print(run(find_raftmq(), "bench", "append", "--dir", args.dir, *sizes, "--svg", chart))
