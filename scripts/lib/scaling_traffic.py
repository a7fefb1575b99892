"""Runs the Java applications in cluster-tests/compat/scaling, and judges what they have sent and received."""

import time
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from itertools import pairwise, product
from pathlib import Path
from typing import NamedTuple

from lib.commands import REPOSITORY, run

COMPAT = REPOSITORY / "cluster-tests/compat"
REMOTING_VERSION = "5.5.0"
PROTOCOLS = ("remoting", "grpc")
DELIVERED_KINDS = ("plain", "keyed", "delayed", "committed", "rejected")
KINDS = (*DELIVERED_KINDS, "rolled_back")
# The manual says that the two marks of a change are about 40 seconds apart.
WINDOW_MS_MAX = 50_000
# A producer that stores nothing for longer than this has not been sending throughout.
SEND_PAUSE_MS_MAX = 30_000


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def build_application(protocol: str, work: Path) -> list[str]:
    """Downloads a client, compiles its application, and returns the command that runs the application."""
    if protocol == "remoting":
        project, client = "failover", REPOSITORY / f"target/scaling/java-{REMOTING_VERSION}"
        options = [f"-Drocketmq.version={REMOTING_VERSION}", "-Doutput.name=scaling"]
    else:
        project, client, options = "grpc", REPOSITORY / "target/grpc-compat/java", []
    run("mvn", "-q", "-B", "-f", COMPAT / project / "java/pom.xml", *options, "process-classes")
    name, classes = f"{protocol.title()}Traffic", work / protocol
    path = f"{classes}:{client}/classes:{client}/lib/*"
    sources = [COMPAT / f"scaling/{source}.java" for source in ("Traffic", name)]
    run("javac", "-proc:none", "-cp", path, "-d", classes, *sources)
    return ["java", "-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp", path, name]


class Message(NamedTuple):
    protocol: str
    kind: str
    number: int

    def __str__(self) -> str:
        return f"{self.protocol} {self.kind} {self.number}"

    def consumer_groups(self) -> list[str]:
        return [f"{protocol}-{'keyed' if self.kind == 'keyed' else 'mixed'}" for protocol in PROTOCOLS]


def parse_body(body: str) -> tuple[Message, int]:
    """Returns a message and the time before which no consumer may get it."""
    protocol, kind, number, due_ms = body.split()
    return Message(protocol, kind, int(number)), int(due_ms)


class Send(NamedTuple):
    message: Message
    began_ms: int
    ended_ms: int
    result: str  # This is the id of the message, or the error.
    key: str
    producer: str


class Delivery(NamedTuple):
    at_ms: int
    due_ms: int
    place: str  # This is BROKER/QUEUE. Only the remoting client tells it.


class Promise(Enum):
    """A row of the table "How the order is kept", with the swaps that it allows between the marks."""

    ONE_BROKER = "none"
    ONE_AND_TWO_BROKERS = "those of different producers"
    SEVERAL_BROKERS = "any"


@dataclass
class Mark:
    """A step of a change that marks the logs. The step has taken effect between the two times."""

    earliest_ms: int
    latest_ms: int = 0


@dataclass
class Window:
    """The time between the two marks of a change, in which producers have different routes."""

    change: str
    promise: Promise
    start: Mark
    end: Mark

    def may_cover(self, send: Send) -> bool:
        return self.start.earliest_ms <= send.ended_ms and send.began_ms <= self.end.latest_ms

    def surely_covers(self, send: Send) -> bool:
        return self.start.latest_ms <= send.began_ms and send.ended_ms <= self.end.earliest_ms

    def allows_swap(self, older: Send, newer: Send) -> bool:
        if self.promise is Promise.ONE_BROKER or not (self.may_cover(older) and self.may_cover(newer)):
            return False
        return self.promise is Promise.SEVERAL_BROKERS or older.producer != newer.producer


def summarize(problem: str, cases: Sequence[object]) -> Iterator[str]:
    if cases:
        yield f"{problem}: {len(cases)}, such as" + "".join(f"\n    {case}" for case in cases[:5])


@dataclass
class Events:
    sent: dict[Message, Send] = field(default_factory=dict)
    failed: list[Send] = field(default_factory=list)
    # Each consumer group has the first delivery of each message, in the order of these deliveries.
    received: dict[str, dict[Message, Delivery]] = field(default_factory=lambda: defaultdict(dict))
    repeated: Counter[tuple[str, str]] = field(default_factory=Counter)
    warm_groups: set[str] = field(default_factory=set)

    @staticmethod
    def read(folder: Path) -> "Events":
        events = Events()
        for log in sorted(folder.glob("*-events.log")):
            # The last line may be incomplete.
            for line in log.read_text().split("\n")[:-1]:
                events.add(*line.split("\t"))
        return events

    def add(self, event: str, at_ms: str, body: str, *details: str) -> None:
        message, due_ms = parse_body(body)
        if message.kind == "warmup":
            self.warm_groups.update(details[:1] if event == "received" else [])
        elif event == "sent":
            self.sent[message] = Send(message, int(details[0]), int(at_ms), *details[1:])
        elif event == "failed":
            self.failed.append(Send(message, int(details[0]), int(at_ms), *details[1:]))
        elif message in self.received[details[0]]:
            # A rejected message is meant to come again.
            self.repeated[message.protocol, message.kind] += message.kind != "rejected"
        else:
            self.received[details[0]][message] = Delivery(int(at_ms), due_ms, details[1])

    def sends_of(self, protocol: str, kind: str) -> list[Send]:
        return [send for message, send in self.sent.items() if message[:2] == (protocol, kind)]

    def missing(self) -> list[str]:
        return [
            f"{message} for {group}"
            for message in self.sent if message.kind in DELIVERED_KINDS
            for group in message.consumer_groups() if message not in self.received[group]
        ]

    def missing_dead_letters(self, dead_letters: Mapping[str, set[Message]]) -> list[str]:
        return [
            f"{message} for {group}"
            for message in self.sent if message.kind == "rejected"
            for group in message.consumer_groups() if message not in dead_letters[group]
        ]

    def swaps(self, group: str) -> Iterator[tuple[Send, Send]]:
        """Yields each pair of an older and a newer message of one key that has arrived in reverse."""
        by_key: dict[tuple[str, str], list[Send]] = defaultdict(list)
        for send in (self.sent[message] for message in self.received[group] if message in self.sent):
            before = by_key[send.message.protocol, send.key]
            yield from ((send, newer) for newer in before if newer.message.number > send.message.number)
            before.append(send)

    def check_sends(self, began_ms: int, ended_ms: int) -> Iterator[str]:
        failed = [send for send in self.failed if send.message.kind in ("plain", "rejected")]
        yield from summarize("plain sends have failed", [f"{send.message}: {send.result}" for send in failed])
        for protocol, kind in product(PROTOCOLS, KINDS):
            times = [began_ms, *(send.ended_ms for send in self.sends_of(protocol, kind)), ended_ms]
            if (pause := max(later - earlier for earlier, later in pairwise(times))) > SEND_PAUSE_MS_MAX:
                yield f"no {kind} message of the {protocol} client was stored for {pause // 1000} s"

    def check_deliveries(self, brokers: set[str]) -> Iterator[str]:
        yield from summarize("messages are lost", self.missing())
        rolled_back, early = [], []
        places: dict[tuple[str, str], set[str]] = defaultdict(set)
        for group, deliveries in self.received.items():
            for message, delivery in deliveries.items():
                places[message.protocol, message.kind].add(delivery.place.split("/")[0])
                if message.kind == "rolled_back":
                    rolled_back.append(f"{message} for {group}")
                if message.kind == "delayed" and delivery.at_ms < delivery.due_ms:
                    early.append(f"{message} for {group}, by {delivery.due_ms - delivery.at_ms} ms")
        yield from summarize("messages were delivered after a rollback", rolled_back)
        yield from summarize("delayed messages were early", early)
        for protocol, kind in product(PROTOCOLS, DELIVERED_KINDS):
            if unused := brokers - places[protocol, kind]:
                yield f"no {kind} message of the {protocol} client came from {', '.join(sorted(unused))}"

    def check_order(self, windows: Sequence[Window]) -> Iterator[str]:
        for group in (f"{protocol}-keyed" for protocol in PROTOCOLS):
            yield from summarize(f"{group} got pairs of messages in an order that no window allows", [
                f"{newer.message} before {older.message.number}, sent at {newer.began_ms}, {older.began_ms}"
                for older, newer in self.swaps(group)
                if not any(window.allows_swap(older, newer) for window in windows)
            ])

    def check_window(self, window: Window, broker: str) -> Iterator[str]:
        """Checks a window's length, and the queues of the broker group that has the topic throughout."""
        if (length_ms := window.end.earliest_ms - window.start.latest_ms) > WINDOW_MS_MAX:
            yield f"`{window.change}`: the marks are at least {length_ms // 1000} s apart"
        places = Counter(
            delivery.place for message, delivery in self.received["remoting-keyed"].items()
            if message in self.sent and window.surely_covers(self.sent[message])
        )
        used = {place for place in places if place.startswith(f"{broker}/")}
        if window.promise is not Promise.SEVERAL_BROKERS and used != {f"{broker}/0"}:
            yield f"`{window.change}`: {broker} has to use only queue 0 between the marks: {dict(places)}"

    def print_figures(self, windows: Sequence[Window]) -> None:
        row = "{:9}{:12}{:>7}{:>8}{:>14}{:>18}{:>12}".format
        print(row("client", "kind", "stored", "failed", "longest send", "longest delivery", "duplicates"))
        for protocol, kind in product(PROTOCOLS, KINDS):
            sends = self.sends_of(protocol, kind)
            failed = sum(send.message[:2] == (protocol, kind) for send in self.failed)
            send_ms = max((send.ended_ms - send.began_ms for send in sends), default=0)
            delivery_ms = max((
                delivery.at_ms - delivery.due_ms for deliveries in self.received.values()
                for message, delivery in deliveries.items() if message[:2] == (protocol, kind)
            ), default=0)
            times = [f"{ms / 1000:.1f} s" for ms in (send_ms, delivery_ms)]
            print(row(protocol, kind, len(sends), failed, *times, self.repeated[protocol, kind]))
        swaps = [pair for protocol in PROTOCOLS for pair in self.swaps(f"{protocol}-keyed")]
        for window in windows:
            count = sum(all(map(window.may_cover, pair)) for pair in swaps)
            seconds = (window.end.latest_ms - window.start.earliest_ms) / 1000
            change = f"`{window.change}`, which allows {window.promise.value}"
            print(f"{count:4} swaps in the {seconds:.0f} s between the marks of {change}")
