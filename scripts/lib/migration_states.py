"""The states in which a migration may find a broker. Each has a topic and a consumer group of its name.

A state is a generator. Its first step prepares the old broker, and the others run twice a second once the
topics are switched. States keep their messages back for random times, so any of them may end last.
"""

from __future__ import annotations

import random
import time
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from lib import remoting
from lib.migration_clients import COMMITTED, ROLLED_BACK, Server
from lib.remoting import Message, Request, now_ms

QUEUES = 4
LEVEL_SECONDS = [1, 3, 6, 10, 15, 20, 25, 30, 35, 40, 45, 50, 55, 60, 70, 80, 90, 100]
GIVEN_UP = "TRANS_CHECK_MAX_TIME_TOPIC"
# RocketMQ rounds the time of a timer down to a second.
EARLY_MS_MAX = 1000

Steps = Iterator[None]


@dataclass
class Application:
    """The producer, the consumer and the operator of one topic."""

    name: str
    random: random.Random
    # The brokers that run, the old one first.
    brokers: list[Server]
    carries: bool
    # The earliest time for each message that has to arrive.
    expected: dict[str, int] = field(default_factory=dict)
    received: Counter[str] = field(default_factory=Counter)
    wrong: list[str] = field(default_factory=list)
    # The unknowns that the operator must not waive yet.
    unchecked: set[str] = field(default_factory=set)

    def __post_init__(self) -> None:
        self.old = self.brokers[0]
        self.new = self.brokers[1]
        self.old.put_topic(self.name, QUEUES, QUEUES)
        self.old.put(remoting.PUT_GROUP, groupName=self.name)

    def lost(self) -> set[str]:
        return self.expected.keys() - self.received.keys()

    def some(self) -> range:
        return range(self.random.randint(5, 60))

    def register(self) -> None:
        self.old.commit(self.name, self.name, 0, 0)

    def send(self, seconds: int = 0, arrives: bool = True, /, **properties: object) -> dict[str, str]:
        key = f"{self.random.getrandbits(128):032X}"
        if arrives:
            self.expected[key] = now_ms() + seconds * 1000
        return self.old.send(self.name, self.random.randrange(QUEUES), key, {"UNIQ_KEY": key, **properties})

    def fill(self) -> None:
        self.register()
        for _ in self.some():
            self.send()

    def receive(self, message: Message) -> None:
        self.received[message.body] += 1
        if message.body not in self.expected or now_ms() < self.expected[message.body] - EARLY_MS_MAX:
            self.wrong.append(message.body)

    def read(self, old_queues: int = QUEUES) -> None:
        for broker in self.brokers:
            count = old_queues if broker is self.old else 1 if self.name.startswith("shrunk") else QUEUES
            for topic, queue in [(f"%RETRY%{self.name}", 0), *((self.name, each) for each in range(count))]:
                for message in broker.pull(self.name, topic, queue):
                    self.receive(message)

    def repeat(self, step: Callable[[], None], seconds: float = float("inf")) -> Steps:
        yield
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            step()
            yield

    def hesitate(self, step: Callable[[], None] = lambda: None) -> Steps:
        yield from self.repeat(step, self.random.uniform(0, 45))


def backlog(app: Application) -> Steps:
    app.fill()
    yield from app.hesitate()
    yield from app.repeat(app.read)


def other_subscription(app: Application) -> Steps:
    app.fill()
    app.old.subscribe(app.name, "Other")
    yield from app.hesitate()
    for _ in app.repeat(app.read):
        # RocketMQ closes a member's connection after two minutes without a heartbeat.
        if app.old in app.brokers:
            app.old.subscribe(app.name, "Other")
        yield


def never_committed(app: Application) -> Steps:
    for _ in app.some():
        app.send()
    yield from app.hesitate()
    yield from app.repeat(app.read)


def shrunk(app: Application) -> Steps:
    app.fill()
    app.old.put_topic(app.name, app.random.choice([1, QUEUES]), 1)
    yield from app.hesitate(lambda: app.read(1))
    if app.old in app.brokers:
        app.old.put_topic(app.name, QUEUES, 1, 4)
    yield from app.repeat(app.read)


def levels(app: Application) -> Steps:
    app.register()
    for level in app.random.sample(range(18 if app.carries else 14), 4):
        for _ in app.some():
            app.send(LEVEL_SECONDS[level], DELAY=level + 1)
    yield from app.repeat(app.read)


def retries(app: Application) -> Steps:
    app.fill()
    failed = 0
    # Dead letters stay behind unless they are carried over.
    choices = [-1] * 6 + list(range(1, 19)) if app.carries else list(range(1, 13))
    while failed < len(app.expected):
        for message in app.old.pull(app.name, app.name, now_ms() % QUEUES):
            app.old.send_back(app.name, app.name, message, app.random.choice(choices))
            failed += 1
    for _ in app.repeat(app.read):
        yield
        for message in app.new.pull(app.name, f"%DLQ%{app.name}", 0):
            app.receive(message)


def transactions(app: Application) -> Steps:
    app.register()
    decisions = [app.random.choice([COMMITTED, ROLLED_BACK]) for _ in app.some()]
    sent = [app.send(0, decision == COMMITTED, TRAN_MSG="true", PGROUP="shop") for decision in decisions]
    app.unchecked.add(GIVEN_UP)
    yield from app.hesitate()
    for half, decision in zip(sent, decisions) if app.old in app.brokers else []:
        app.old.end_transaction(app.name, half, decision)
    app.unchecked.clear()
    yield from app.repeat(app.read)


def timers(app: Application) -> Steps:
    """Timers become due every second, so the old broker is never quiet."""
    app.register()
    for seconds in range(1, 120 if app.carries else app.random.randint(10, 60)):
        app.send(seconds, TIMER_DELAY_SEC=seconds)
        app.send(seconds, TIMER_DELIVER_MS=now_ms() + seconds * 1000 + 100)
        if seconds > 20 and app.random.random() < 0.2:
            handle = app.send(seconds, False, TIMER_DELAY_SEC=seconds)["recallHandle"]
            for _ in range(app.random.randint(1, 2)):
                app.old.call(Request(remoting.RECALL, producerGroup="shop", topic=app.name, recallHandle=handle))
    yield from app.repeat(app.read)


def pops(app: Application) -> Steps:
    def consume() -> None:
        for broker in app.brokers:
            while messages := broker.pop(app.name, app.name, 600_000, True):
                app.receive(messages[0])
        if not app.lost():
            app.unchecked.clear()

    app.fill()
    app.old.put(remoting.SET_REQUEST_MODE, topic=app.name, consumerGroup=app.name, mode="POP")
    app.unchecked.add("popConsumerKVServiceEnable")
    yield
    if b"POP" not in app.new.call(Request(remoting.REQUEST_MODES)).body:
        app.wrong.append("the request mode")
    for _ in range(3):
        app.old.pop(app.name, app.name, app.random.randint(5_000, 50_000), False)
    yield from app.repeat(consume)


def draw(choices: random.Random, has_version_5: bool) -> list[Callable[[Application], Steps]]:
    common = [backlog, other_subscription, never_committed, shrunk, transactions]
    delayed = [levels, retries] + [timers, pops] * has_version_5
    return [*choices.sample(common, choices.randint(1, 3)),
            *choices.sample(delayed, choices.randint(1, len(delayed)))]
