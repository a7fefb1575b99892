"""Takes one system at a time through its warm-up and its rows, and appends each result to a file."""

import json
import os
import time
from argparse import Namespace
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from bench.applications.java import Application
from bench.applications.rows import Row, measure_application, measure_generator
from bench.applications.servers import Servers, kafka, raftmq, rocketmq
from bench.applications.warm_up import warm_up
from bench.systems import Report, new_folder
from lib.commands import Failure, note

SHOWN_FIELDS = ["system", "row", "client", "acked_per_s", "servers_us", "errors", "steady", "reason"]


class Runner:
    def __init__(self, args: Namespace, rows: list[Row], generator: Path, results: Path) -> None:
        self.args, self.rows, self.generator, self.results = args, rows, generator, results
        self.applications: dict[str, Application] = {}
        self.began = time.monotonic()

    def close(self) -> None:
        for application in self.applications.values():
            application.kill()

    def record(self, kind: str, **fields: object) -> None:
        at = round(time.monotonic() - self.began)
        with self.results.open("a") as file:
            print(json.dumps({"kind": kind, "at_s": at, **fields}), file=file)
        shown = {name: fields[name] for name in SHOWN_FIELDS if name in fields}
        note(f"{at} s: {kind}", *(f"{name}={value}" for name, value in shown.items()))

    @contextmanager
    def surviving_failure(self, *systems: str) -> Iterator[None]:
        try:
            yield
        except (Failure, OSError) as error:
            for system in systems:
                self.record("failure", system=system, reason=str(error))

    def rows_of(self, client: str) -> list[Row]:
        return [row for row in self.rows if row.client == ("remoting" if client == "kafka" else client)]

    def application(self, client: str) -> Application:
        if client not in self.applications or not self.applications[client].is_running():
            self.applications[client] = Application(client, self.results.parent)
        return self.applications[client]

    @contextmanager
    def connected(self, system: str, servers: Servers, client: str) -> Iterator[Application]:
        application = self.application(client)
        try:
            application.ask(f"connect {servers.addresses[client]} {system if client == 'kafka' else client}")
            yield application
            application.ask("close")
        except BaseException:
            # Its threads could go on sending while the next system is measured.
            application.kill()
            raise

    def warm(self, system: str, servers: Servers, client: str) -> bool:
        """Warms a connected application and the servers, and returns whether they have become steady."""
        # A fixed rate cannot rise, so the same calls run without the schedule.
        loads = {"async 1024" if row.name == "fixed-rate" else row.load for row in self.rows_of(client)}
        application = self.applications[client]
        outcome = warm_up(application, servers, sorted(loads) or ["blocking 64"], self.args.warm_up)
        self.record("warm-up", system=system, client=client, **outcome)
        return bool(outcome["steady"])

    def measure_row(self, servers: Servers, client: str, row: Row) -> Report:
        if client == "generator":
            return measure_generator(self.generator, servers, row, self.args.seconds)
        if row.leader and servers.group:
            servers.group.make_leader(row.leader)
        report = measure_application(self.applications[client], servers, row, self.args.seconds)
        if row.leader and servers.group and servers.group.leader() != row.leader:
            raise Failure(f"the leader has changed during {row.name}; the machine may be too busy")
        return report

    def measure(self, system: str, servers: Servers, client: str, rounds: range, steady: bool) -> None:
        for number in rounds:
            for row in self.rows_of(client):
                report = self.measure_row(servers, client, row)
                self.record("sample", system=system, row=row.name, round=number, steady=steady, **report)

    @contextmanager
    def new_group(self, binary: Path, clients: list[str]) -> Iterator[Servers]:
        with (
            new_folder(self.args.dir) as folder,
            raftmq(binary, folder, self.args.port_offset, clients) as group,
        ):
            yield group

    def run_group(self, system: str, binary: Path, clients: list[str], rounds: range) -> None:
        """A warm-up has a group of its own, so that all measured groups are equally new."""
        for client in clients:
            if client != "generator" and self.application(client).is_steady is None:
                with self.new_group(binary, [client]) as group, self.connected(system, group, client) as cold:
                    cold.is_steady = self.warm(system, group, client)
        with self.new_group(binary, clients) as group:
            for client in clients:
                if client == "generator":
                    self.measure(system, group, client, rounds, steady=True)
                    continue
                with self.connected(system, group, client) as application:
                    # A JVM compiles some code again for new connections.
                    application.ask("blocking 64", min(self.args.seconds, 1))
                    self.measure(system, group, client, rounds, bool(application.is_steady))

    def run_raftmq(self, system: str, binary: Path, number: int) -> None:
        """Runs one round."""
        for sharing_a_group in (["remoting", "generator"], ["grpc"]):
            if clients := list(filter(self.rows_of, sharing_a_group)):
                with self.surviving_failure(system):
                    self.run_group(system, binary, clients, range(number, number + 1))

    def run_rocketmq(self, system: str) -> None:
        with (
            self.surviving_failure(system),
            new_folder(self.args.dir) as folder,
            rocketmq(system, folder, self.args.port_offset) as servers,
        ):
            with self.connected(system, servers, "remoting"):
                steady = self.warm(system, servers, "remoting")
                self.measure(system, servers, "remoting", range(self.args.rounds), steady)
            # The brokers' code for new connections is still cold.
            for row in self.rows_of("generator"):
                self.measure_row(servers, "generator", row)
            self.measure(system, servers, "generator", range(self.args.rounds), steady)

    def run_kafka(self, systems: list[str]) -> None:
        """Both topics share the JVMs, so both warm-ups come before the first measurement."""
        with (
            self.surviving_failure(*systems),
            new_folder(self.args.dir) as folder,
            kafka(folder, self.args.port_offset) as servers,
        ):
            for system in systems:
                with self.connected(system, servers, "kafka"):
                    steady = self.warm(system, servers, "kafka")
            for system in systems:
                # The syncs of one topic must not wait for the unwritten pages of the other.
                os.sync()
                with self.connected(system, servers, "kafka"):
                    self.measure(system, servers, "kafka", range(self.args.rounds), steady)
