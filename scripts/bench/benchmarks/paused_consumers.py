"""Measures what one user's consumers that stop reading do to another user.

Each row starts a secured group with default settings. Every paused consumer has its own connection and group,
and waits at four queues, which then get one large message each. Meanwhile another user sends and receives
with all three protocols, at the leader and at a follower. At the end, some paused consumers read again.

It fails if a request of the other user fails, a term ends, or a node's own memory reaches 256 MiB.
--bytes is the size of each large message, and --seconds the length of the pause.
"""

import http.client
import json
import os
import ssl
import threading
import time
from argparse import Namespace
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from bench.raw_clients import GrpcClient, PopClient, PullClient
from bench.systems import System, admin_address, client_port, new_folder, raftmq, read_login
from bench.usage import memory_mib
from lib.commands import find_raftmq, note, run
from lib.reports import publish, table

CLIENTS: dict[str, type[PullClient | GrpcClient]] = {"pull": PullClient, "pop": PopClient, "grpc": GrpcClient}
NODES = {"leader": 1, "follower": 2}
# A route is a protocol and the role of the member that gets the connection.
ROUTES = [f"{protocol}-{role}" for protocol in CLIENTS for role in NODES]
OPTIONS = {"--only": {"nargs": "+", "choices": [*ROUTES, "mixed"]}, "--consumers": 500, "--bytes": 4_000_000,
           "--seconds": 6.0, "--port-offset": 21500, "--write": False}
QUEUES = 4
RESUMED_CONSUMERS = 12
# Official consumers wait this long for the answer to a long poll.
POLL_TIMEOUT_SECONDS = 30
MEMORY_MIB_MAX = 256


class Group:
    """A running group, which node 1 leads."""

    def __init__(self, system: System, folder: Path, offset: int) -> None:
        self.system = system
        self.offset = offset
        self.address = admin_address(1, offset)
        self.login = read_login(folder, "admin")
        self.tls = ssl.create_default_context(cafile=folder / "security/ca.pem")
        self.manage("member transfer 1")

    def manage(self, command: str) -> str:
        return run(self.system.generator, *command.split(), "--addr", self.address, env=self.login).strip()

    def add_user(self, name: str) -> str:
        return self.manage(f"user add {name} --allow Topic:{name}*=Pub,Sub --allow Group:{name}*=Sub")

    def connect(self, route: str, token: str) -> PullClient | GrpcClient:
        protocol, role = route.split("-")
        return CLIENTS[protocol](self.tls, client_port(NODES[role], self.offset), token)

    def term(self) -> int:
        connection = http.client.HTTPSConnection(self.address, context=self.tls, timeout=30)
        token = self.login["RAFTMQ_CLIENT_TOKEN"]
        connection.request("GET", "/cluster", headers={"Authorization": f"Bearer {token}"})
        return int(json.load(connection.getresponse())["term"])

    def peak_memory_mib(self, done: threading.Event) -> int:
        """Returns the most resident memory that any node has had, without mapped files."""
        peak = 0.0
        while not done.wait(0.02):
            peak = max(peak, *map(memory_mib, self.system.pids))
        return int(peak)


def exchange_messages(group: Group, route: str, token: str, done: threading.Event) -> list[float]:
    """Sends and receives one message after another, and returns the time of each pair. A failure raises."""
    client = group.connect(route, token)
    name = f"healthy-{route}"
    times: list[float] = []
    while not done.wait(0.02):
        body = os.urandom(1024)
        began = time.monotonic()
        client.send(name, 0, body)
        client.ask(name, name, 0, len(times))
        if body not in client.answer():
            raise ConnectionError("the answer lacks the message")
        times.append(time.monotonic() - began)
    return times


def pause_consumers(group: Group, routes: list[str], token: str, args: Namespace) -> int:
    """Returns the number of consumers that have got their message when they read again."""
    consumers = [group.connect(routes[number % len(routes)], token) for number in range(args.consumers)]
    for number, consumer in enumerate(consumers):
        consumer.socket.settimeout(POLL_TIMEOUT_SECONDS)
        for queue in range(QUEUES):
            consumer.ask(f"paused-{number}", "paused", queue, 0)
    time.sleep(1)
    body = os.urandom(args.bytes)
    resumed = 0
    try:
        producer = group.connect("pull-leader", token)
        for queue in range(QUEUES):
            producer.send("paused", queue, body)
        time.sleep(args.seconds)
        for consumer in consumers[:: max(args.consumers // RESUMED_CONSUMERS, 1)][:RESUMED_CONSUMERS]:
            resumed += body in consumer.answer()
    except OSError as error:
        note(f"the paused user: {error}")
    for consumer in consumers:
        consumer.close()
    return resumed


def measure(group: Group, row: str, args: Namespace) -> tuple[list[object], bool]:
    """Returns the cells of a row, and whether it has passed."""
    group.manage(f"topic create paused --queues {QUEUES}")
    for route in ROUTES:
        group.manage(f"topic create healthy-{route} --queues 1")
    paused = group.add_user("paused")
    healthy = group.add_user("healthy")
    # The followers have to know the users.
    time.sleep(0.5)
    term = group.term()
    done = threading.Event()
    with ThreadPoolExecutor(len(ROUTES) + 1) as threads:
        memory = threads.submit(group.peak_memory_mib, done)
        loops = [threads.submit(exchange_messages, group, route, healthy, done) for route in ROUTES]
        try:
            resumed = pause_consumers(group, ROUTES if row == "mixed" else [row], paused, args)
        finally:
            done.set()
    errors = zip(ROUTES, (loop.exception() for loop in loops), strict=True)
    failures = [f"{route}: {error}" for route, error in errors if error]
    note(f"{row} is measured", *failures)
    times = [seconds for loop in loops if not loop.exception() for seconds in loop.result()]
    slowest = f"{max(times) * 1000:.0f} ms" if times else "unknown"
    elections = group.term() - term
    expected = min(RESUMED_CONSUMERS, args.consumers)
    peak = memory.result()
    cells = [f"{len(times):,}", len(failures), slowest, elections, f"{peak} MiB", f"{resumed} of {expected}"]
    return [row, *cells], not failures and not elections and peak < MEMORY_MIB_MAX and resumed == expected


def main(args: Namespace) -> bool:
    binary = find_raftmq()
    results = []
    for row in args.only or [*ROUTES, "mixed"]:
        with new_folder() as data, raftmq(binary, data, "--secure -- --drain 0", args.port_offset) as system:
            results.append(measure(Group(system, data, args.port_offset), row, args))
    heading = ["other user's messages", "failures", "slowest", "elections", "memory", "read again"]
    text = table(["paused consumers", *heading], (cells for cells, _ in results))
    publish(text, "bench-paused-consumers", args.write, "security.md")
    return all(has_passed for _, has_passed in results)
