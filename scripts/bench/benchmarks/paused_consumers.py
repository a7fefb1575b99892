"""Measures what one user's consumers that stop reading do to another user.

Each row starts a secured group with default settings. Every paused consumer has its own connection and group,
and waits at four queues, which then get one large message each. Meanwhile another user sends and receives
with all three protocols, at the leader and at a follower. At the end, some paused consumers read again.

It fails if a request of the other user fails, a term ends, or a node's own memory reaches 256 MiB.
--bytes is the size of each large message, and --seconds the length of the pause.
"""

import json
import os
import ssl
import threading
import time
from argparse import Namespace
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from pathlib import Path

from bench.raw_clients import GrpcClient, PopClient, PullClient
from bench.systems import RaftMq, new_folder, raftmq
from bench.usage import memory_mib
from lib.broker_group import BrokerGroup
from lib.commands import find_raftmq, note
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


def add_user(group: BrokerGroup, name: str) -> str:
    rules = ["--allow", f"Topic:{name}*=Pub,Sub", "--allow", f"Group:{name}*=Sub"]
    return group.command("user", "add", name, *rules).strip()


@cache
def trusting(authority: Path) -> ssl.SSLContext:
    return ssl.create_default_context(cafile=authority)


def connect(group: BrokerGroup, route: str, token: str) -> PullClient | GrpcClient:
    protocol, role = route.split("-")
    return CLIENTS[protocol](trusting(group.authority), group.client_port(NODES[role]), token)


def read_term(group: BrokerGroup) -> int:
    return int(json.loads(group.command("admin", "cluster"))["term"])


def peak_memory_mib(pids: list[int], done: threading.Event) -> int:
    """Returns the most resident memory that any node has had, without mapped files."""
    peak = 0.0
    while not done.wait(0.02):
        peak = max(peak, *map(memory_mib, pids))
    return int(peak)


def exchange_messages(group: BrokerGroup, route: str, token: str, done: threading.Event) -> list[float]:
    """Sends and receives one message after another, and returns the time of each pair. A failure raises."""
    client = connect(group, route, token)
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


def pause_consumers(group: BrokerGroup, routes: list[str], token: str, args: Namespace) -> int:
    """Returns the number of consumers that have got their message when they read again."""
    consumers = [connect(group, routes[number % len(routes)], token) for number in range(args.consumers)]
    for number, consumer in enumerate(consumers):
        consumer.socket.settimeout(POLL_TIMEOUT_SECONDS)
        for queue in range(QUEUES):
            consumer.ask(f"paused-{number}", "paused", queue, 0)
    time.sleep(1)
    body = os.urandom(args.bytes)
    resumed = 0
    try:
        producer = connect(group, "pull-leader", token)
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


def measure(system: RaftMq, row: str, args: Namespace) -> tuple[list[object], bool]:
    """Returns the cells of a row, and whether it has passed."""
    group = system.group
    group.make_leader(NODES["leader"])
    group.command("topic", "create", "paused", "--queues", QUEUES)
    for route in ROUTES:
        group.command("topic", "create", f"healthy-{route}", "--queues", 1)
    paused = add_user(group, "paused")
    healthy = add_user(group, "healthy")
    # The followers have to know the users.
    time.sleep(0.5)
    term = read_term(group)
    done = threading.Event()
    with ThreadPoolExecutor(len(ROUTES) + 1) as threads:
        memory = threads.submit(peak_memory_mib, system.pids, done)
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
    elections = read_term(group) - term
    expected = min(RESUMED_CONSUMERS, args.consumers)
    peak = memory.result()
    cells = [f"{len(times):,}", len(failures), slowest, elections, f"{peak} MiB", f"{resumed} of {expected}"]
    return [row, *cells], not failures and not elections and peak < MEMORY_MIB_MAX and resumed == expected


def main(args: Namespace) -> bool:
    binary = find_raftmq()
    results = []
    for row in args.only or [*ROUTES, "mixed"]:
        with new_folder() as data, raftmq(binary, data, "--secure -- --drain 0", args.port_offset) as system:
            results.append(measure(system, row, args))
    heading = ["other user's messages", "failures", "slowest", "elections", "memory", "read again"]
    text = table(["paused consumers", *heading], (cells for cells, _ in results))
    publish(text, "bench-paused-consumers", args.write, "security.md")
    return all(has_passed for _, has_passed in results)
