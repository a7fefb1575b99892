"""Lets systems take turns in *matches*, and appends each result to a file.

All systems of a match run at the same time, but only one has load. So the turns that are compared are seconds
apart, and a change in the machine's speed affects both alike.
"""

import json
import os
import time
from argparse import Namespace
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from bench.applications.java import Application
from bench.applications.rows import Row, measure_application, measure_generator
from bench.applications.servers import Servers, kafka, raftmq, rocketmq
from bench.applications.warm_up import warm_up
from bench.systems import PORT_OFFSET, SECOND_OFFSET, Report, new_folder
from lib.commands import Failure, note

SHOWN_FIELDS = ["system", "row", "client", "acked_per_s", "servers_us", "errors", "steady", "reason"]


@dataclass
class Contender:
    system: str
    servers: Servers
    client: str
    is_steady: bool = True

    @property
    def connect(self) -> str:
        """The command that makes this system the application's target."""
        topic = self.system if self.client == "kafka" else self.client
        return f"connect {self.servers.addresses[self.client]} {topic}"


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
    def connected(self, contenders: list[Contender]) -> Iterator[None]:
        with_java = [contender for contender in contenders if contender.client != "generator"]
        applications = {contender.client: self.application(contender.client) for contender in with_java}
        try:
            for contender in with_java:
                applications[contender.client].ask(contender.connect)
            yield
            for application in applications.values():
                application.ask("close")
        except BaseException:
            # Their threads could go on sending while the next systems are measured.
            for application in applications.values():
                application.kill()
            raise

    def warm(self, contender: Contender) -> bool:
        """Warms a connected application and the servers, and returns whether they have become steady."""
        # A fixed rate cannot rise, so the same calls run without the schedule.
        rows = self.rows_of(contender.client)
        loads = {"async 1024" if row.name == "fixed-rate" else row.load for row in rows}
        application = self.applications[contender.client]
        application.ask(contender.connect)
        outcome = warm_up(application, contender.servers, sorted(loads), self.args.warm_up)
        self.record("warm-up", system=contender.system, client=contender.client, **outcome)
        return bool(outcome["steady"])

    def measure_row(self, contender: Contender, row: Row) -> Report:
        # A system that syncs must not wait for the unwritten pages of one that does not.
        os.sync()
        group = contender.servers.group
        if contender.client == "generator":
            return measure_generator(self.generator, contender.servers, row, self.args.seconds)
        if row.leader and group:
            group.make_leader(row.leader)
        application = self.applications[contender.client]
        application.ask(contender.connect)
        report = measure_application(application, contender.servers, row, self.args.seconds)
        if row.leader and group and group.leader() != row.leader:
            raise Failure(f"the leader has changed during {row.name}; the machine may be too busy")
        return report

    def take_turns(self, match: str, contenders: list[Contender]) -> None:
        for number in range(self.args.rounds):
            for row in self.rows_of(contenders[0].client):
                for contender in contenders[:: -1 if number % 2 else 1]:
                    report = self.measure_row(contender, row)
                    self.record("sample", system=contender.system, row=row.name, match=match, round=number,
                                steady=contender.is_steady, **report)

    @contextmanager
    def new_groups(self, binaries: dict[str, Path], clients: list[str]) -> Iterator[dict[str, Servers]]:
        with ExitStack() as running:
            groups = {}
            for number, (system, binary) in enumerate(binaries.items()):
                folder = running.enter_context(new_folder(self.args.dir))
                offset = self.args.port_offset + number * (SECOND_OFFSET - PORT_OFFSET)
                groups[system] = running.enter_context(raftmq(binary, folder, offset, clients))
            yield groups

    def warm_client(self, binaries: dict[str, Path], client: str) -> None:
        """A client's warm-up has a broker group of its own, so that all measured ones are equally new."""
        if not binaries or client == "generator" or self.application(client).is_steady is not None:
            return
        system = next(iter(binaries))
        with self.new_groups({system: binaries[system]}, [client]) as groups:
            contender = Contender(system, groups[system], client)
            with self.connected([contender]):
                self.application(client).is_steady = self.warm(contender)

    def contenders(self, groups: dict[str, Servers], client: str) -> list[Contender]:
        is_steady = client == "generator" or bool(self.application(client).is_steady)
        return [Contender(system, servers, client, is_steady) for system, servers in groups.items()]

    def compare_binaries(self, binaries: dict[str, Path], clients: list[str]) -> None:
        with self.surviving_failure(*binaries):
            for client in clients:
                self.warm_client(binaries, client)
            with self.new_groups(binaries, clients) as groups:
                for client in clients:
                    contenders = self.contenders(groups, client)
                    with self.connected(contenders):
                        self.take_turns("binaries", contenders)

    def compare_with_peers(self, ours: dict[str, Path], peers: list[Contender]) -> None:
        self.warm_client(ours, "remoting")
        with self.new_groups(ours, ["remoting"]) as groups:
            contenders = [*self.contenders(groups, "remoting"), *peers]
            with self.connected(contenders):
                for peer in peers:
                    peer.is_steady = self.warm(peer)
                self.take_turns(peers[0].system, contenders)

    def compare_with_rocketmq(self, ours: dict[str, Path], system: str) -> None:
        with (
            self.surviving_failure(system),
            new_folder(self.args.dir) as folder,
            rocketmq(system, folder, self.args.port_offset) as servers,
        ):
            self.compare_with_peers(ours, [Contender(system, servers, "remoting")])

    def compare_with_kafka(self, ours: dict[str, Path], systems: list[str]) -> None:
        """Kafka's settings are those of two topics on the same servers."""
        with (
            self.surviving_failure(*systems),
            new_folder(self.args.dir) as folder,
            kafka(folder, self.args.port_offset) as servers,
        ):
            self.compare_with_peers(ours, [Contender(system, servers, "kafka") for system in systems])
