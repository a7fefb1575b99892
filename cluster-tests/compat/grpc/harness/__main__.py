"""Runs what scripts/compat/grpc asks for, once that script has built the drivers."""

from __future__ import annotations

import argparse
import asyncio
import signal
import sys
from collections.abc import Callable, Collection

from . import failover, features, results, speed, suite
from .drivers import FAULT_TITLES, TITLES


def list_of(known: Collection[str]) -> Callable[[str], list[str]]:
    def parse(text: str) -> list[str]:
        names = text.split(",")
        for name in names:
            if name not in known:
                raise argparse.ArgumentTypeError(f"unknown name '{name}'; there are: {', '.join(known)}")
        return names

    return parse


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/compat/grpc", add_help=False, allow_abbrev=False)
    parser.add_argument("command", choices=["cases", "features", "failover", "speed", "docs"])
    parser.add_argument("--clients", type=list_of(FAULT_TITLES))
    parser.add_argument("--against", type=list_of(suite.SYSTEMS), default=list(suite.SYSTEMS))
    parser.add_argument("--setups", type=list_of(features.SETUPS), default=list(features.SETUPS))
    parser.add_argument("--only", default="")
    parser.add_argument("--faults", type=list_of(failover.FAULTS), default=["rolling", "kill", "hang"])
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--port-offset", type=int, default=17000)
    arguments = parser.parse_args()
    if arguments.command == "features" and not set(arguments.clients or []) <= set(features.CLIENTS):
        parser.error(f"the clients for `features` are: {', '.join(features.CLIENTS)}")
    return arguments


async def run(arguments: argparse.Namespace) -> bool:
    task = asyncio.current_task()
    assert task
    # The cancellation stops all servers and drivers on its way out.
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    if arguments.command == "features":
        clients = arguments.clients or list(features.CLIENTS)
        return await features.run_setups(arguments.setups, clients, arguments.only, arguments.port_offset)
    clients = arguments.clients or list(FAULT_TITLES if arguments.command == "failover" else TITLES)
    if arguments.command == "failover":
        nothing_lost = await failover.run_faults(arguments.faults, clients, arguments.rounds, arguments.port_offset)
        print(failover.tables())
        return nothing_lost
    if arguments.command == "speed":
        await speed.measure(arguments.against, arguments.only, arguments.port_offset)
        print(speed.tables())
        return True
    passed = {name: await suite.run_cases(name, clients, arguments.only, arguments.port_offset) for name in arguments.against}
    return passed.get("raftmq", all(passed.values()))


def main() -> None:
    arguments = parse_arguments()
    if arguments.command != "docs":
        sys.exit(0 if asyncio.run(run(arguments)) else 1)
    if results.load("cases-raftmq"):
        results.put_table("docs/reports/grpc.md", "table", results.fold(suite.table()))
    if results.load("rates"):
        results.put_table("docs/reports/grpc.md", "speed tables", speed.tables())
    if results.load("failover"):
        results.put_table("docs/reports/failover.md", "gRPC tables", results.merge_clients(failover.tables()))


if __name__ == "__main__":
    main()
