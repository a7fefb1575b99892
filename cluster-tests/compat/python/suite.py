"""Runs the consumer and producer cases with the official C++ client through Python. The client is used unmodified.

Arguments: name server addresses (separated by ";"), address of the leader, broker name, a stamp that makes names unique,
the file for the results, the command that kills the group's leader (or "-"), then the ids of the cases to run;
scripts/compat/consumers takes them from cluster-tests/compat/consumer-points.tsv. A result is a line of four fields with tabs between:
id, ok or failed, milliseconds, detail. The exit code is 0 if all cases succeed, 1 if one fails, and 2 if the suite cannot
run.

Each case runs in its own process, because this client sometimes aborts the process when it is shut down (an uncaught
boost::thread_interrupted), with any broker. Such a case runs again, and its detail mentions this.
"""

from __future__ import annotations

import os
import subprocess
import sys
import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from typing import TextIO

import cases
import member
from fixture import Fixture, Target
from inbox import Failure

PARALLEL_CASES = 10  # cases mostly wait
CASE_SECONDS_MAX = 150
RUNS_MAX = 3
VERDICT = "verdict"


class Suite:
    def __init__(self, target: Target, results: TextIO) -> None:
        self.target = target
        self.results = results
        self.lock = threading.Lock()
        self.failed = False

    def run(self, ids: list[str]) -> None:
        with ThreadPoolExecutor(PARALLEL_CASES) as pool:
            list(pool.map(self.run_one, ids))

    def run_one(self, id: str) -> None:
        start = time.monotonic()
        for run in range(1, RUNS_MAX + 1):
            ok, detail = self.process(id, run)
            if ok is not None:
                break
        if run > 1:
            detail += f" (run {run}: before, the client aborted)"
        self.report(id, bool(ok), detail, int((time.monotonic() - start) * 1000))

    def process(self, id: str, run: int) -> tuple[bool | None, str]:
        """Runs a case in its own process. Returns None instead of a verdict if the process was aborted before it had one."""
        command = [sys.executable, sys.argv[0], "case", id, *self.target.arguments(f"{self.target.stamp}-{run}")]
        try:
            ended = subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=CASE_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            return False, f"stopped after {CASE_SECONDS_MAX} s"
        for line in ended.stdout.splitlines():
            word, _, rest = line.partition("\t")
            if word == VERDICT:
                verdict, _, detail = rest.partition("\t")
                return verdict == "ok", detail
            print("     " + line, flush=True)
        return None, f"the process ended with code {ended.returncode} before the case had a verdict"

    def report(self, id: str, ok: bool, detail: str, elapsed: int) -> None:
        with self.lock:
            self.failed |= not ok
            self.results.write(f"{id}\t{'ok' if ok else 'failed'}\t{elapsed}\t{detail}\n")
            self.results.flush()
            print(f"{'ok  ' if ok else 'FAIL'} {id}: {detail} ({elapsed} ms)", flush=True)


def run_case(id: str, target: Target) -> int:
    with Fixture(target, id) as fixture:
        try:
            if id not in cases.CASES:
                raise Failure("the suite has no such case")
            verdict, detail = "ok", cases.CASES[id](fixture)
        except Failure as failure:
            verdict, detail = "failed", str(failure)
        except Exception as error:  # any other error is a failure of the case
            traceback.print_exc()
            verdict, detail = "failed", repr(error)
        # The verdict is printed before the clients are shut down, as that may abort the process.
        print(VERDICT, verdict, " ".join(detail.split()), sep="\t", flush=True)
    return 0


def main(arguments: list[str]) -> int:
    if arguments[:1] == ["member"] and len(arguments) == 4:
        return member.run(*arguments[1:])
    if arguments[:1] == ["case"] and len(arguments) == 6:
        return run_case(arguments[1], Target(*arguments[2:]))
    if len(arguments) < 7:
        print("usage: suite.py NAMESRV LEADER BROKER_NAME STAMP RESULTS KILL_LEADER_COMMAND|- CASE...", file=sys.stderr)
        return 2
    name_servers, leader, _, stamp, results, kill = arguments[:6]
    with open(results, "w", encoding="utf-8") as file:
        suite = Suite(Target(name_servers, leader, stamp, kill), file)
        suite.run(arguments[6:])
    return 1 if suite.failed else 0


if __name__ == "__main__":
    code = main(sys.argv[1:])
    sys.stdout.flush()
    # This exit skips the client's destructors, which would shut clients down a second time.
    os._exit(code)
