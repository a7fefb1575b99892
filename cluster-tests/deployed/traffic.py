"""The producers of a run, and the messages that they send."""

import itertools
import random
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

from lib.commands import Failure, retry

from deployed.clients import CLIENTS
from deployed.cluster import DELAY_LEVELS, SHORT_DELAY_SECONDS
from deployed.driver import Driver, Launcher, Question
from deployed.history import Behaviour, History, Kind, Message, now_ms
from deployed.parallel import for_each
from deployed.shop import ORDERS, PAID, PARCELS, RETURNS, TAGS, TOPICS
from deployed.workstation import Json

# All producers together send about this many messages a second, and each protocol adds its keyed ones.
MIXED_PER_SECOND = 7
KEYED_PER_SECOND = 3
MESSAGE_GROUPS = 8
KIND_WEIGHTS = {Kind.PLAIN: 20, Kind.DELAYED: 2, Kind.COMMITTED: 2, Kind.ROLLED_BACK: 1}
BEHAVIOUR_WEIGHTS = {Behaviour.SUCCEEDS: 20, Behaviour.FAILS_ONCE: 5, Behaviour.POISON: 1}
# Slow messages give some queues a backlog, without which no message could overtake another.
KEYED_BEHAVIOUR_WEIGHTS = {Behaviour.SUCCEEDS: 22, Behaviour.SLOW: 2, Behaviour.FAILS_ONCE: 1}
RETURNS_SHARE = 0.15
# The producer leaves this share of its transactions open until the broker asks.
OPEN_SHARE = 0.2


def draw_behaviour(dice: random.Random, weights: dict[Behaviour, int]) -> Behaviour:
    return dice.choices(list(weights), list(weights.values()))[0]


class Traffic:
    def __init__(self, history: History, seed: int) -> None:
        self.history = history
        self.seed = seed
        self.producers: dict[str, Driver] = {}
        self.by_name: dict[str, Message] = {}
        self.numbers = itertools.count(1)
        self.threads: list[threading.Thread] = []
        self.is_stopping = threading.Event()

    def start_producer(self, launcher: Launcher) -> None:
        client = launcher.client.name
        settings = {"group": f"shop-{client}", "instance": "shop", "topics": TOPICS}
        self.producers[client] = launcher.start(f"shop-{client}", settings, self.answer_check)

    def answer_check(self, question: Question) -> None:
        question.answer(self.by_name[question.message].kind is Kind.COMMITTED)

    def warm_up(self) -> None:
        """Sends a first message through each producer. It can time out while a client loads its code."""

        def send_first(client: str) -> None:
            message = self.compose(client)
            if not self.attempt(message):
                raise Failure(f"{client} cannot send: {message.errors}")

        for_each(self.producers, lambda client: retry(partial(send_first, client), pause=0.5))

    def compose(self, client: str, topic: str = ORDERS, kind: Kind = Kind.PLAIN) -> Message:
        """Returns a new message that every version of a consumer wants."""
        message = Message(f"m{next(self.numbers)}", client, topic, PAID, kind)
        self.by_name[message.name] = message
        self.history.messages.append(message)
        return message

    def attempt(self, message: Message, **details: object) -> bool:
        request: Json = {"topic": message.topic, "tag": message.tag, "name": message.name, **details}
        if message.delay_ms:
            # Some clients know only levels, and others only whole seconds.
            request["delayLevel"] = DELAY_LEVELS.index(message.delay_ms // 1000) + 1
            request["deliverAtMs"] = (message.began_ms + message.delay_ms) // 1000 * 1000 + 1000
        error = self.producers[message.client].send(request)
        message.ended_ms = now_ms()
        message.errors += [error] if error else []
        message.is_acknowledged = not error
        return not error

    def send_burst(self, count: int, behaviour: Behaviour = Behaviour.SUCCEEDS, delay_s: int = 0) -> None:
        """Has each producer send this many orders at once."""

        def send_all(client: str) -> None:
            for _ in range(count):
                message = self.compose(client, kind=Kind.DELAYED if delay_s else Kind.PLAIN)
                message.behaviour, message.delay_ms = behaviour, delay_s * 1000
                self.attempt(message)

        for_each(self.producers, send_all)

    def start(self) -> None:
        self.is_stopping.clear()
        streams: dict[str, Callable[[random.Random], None]] = {
            client: partial(self.send_mixed, client) for client in self.producers
        }
        # The protocols choose queues differently, so only the clients of one protocol share message groups.
        for protocol, is_grpc in (("remoting", False), ("grpc", True)):
            if clients := [client for client in self.producers if CLIENTS[client].is_grpc == is_grpc]:
                streams[protocol] = partial(self.send_keyed, protocol, clients)
        for name, stream in streams.items():
            dice = random.Random(f"{self.seed} {name} {len(self.history.steps)}")
            self.threads.append(threading.Thread(target=stream, args=[dice], daemon=True))
            self.threads[-1].start()

    def stop(self) -> None:
        self.is_stopping.set()
        while self.threads:
            self.threads.pop().join()

    @contextmanager
    def stopped(self) -> Iterator[None]:
        self.stop()
        try:
            yield
        finally:
            self.start()

    def send_mixed(self, client: str, dice: random.Random) -> None:
        abilities = CLIENTS[client]
        while not self.is_stopping.wait(len(self.producers) / MIXED_PER_SECOND):
            kind = dice.choices(list(KIND_WEIGHTS), list(KIND_WEIGHTS.values()))[0]
            if kind in (Kind.COMMITTED, Kind.ROLLED_BACK) and not abilities.has_transactions:
                kind = Kind.PLAIN
            is_return = kind is Kind.PLAIN and dice.random() < RETURNS_SHARE
            message = self.compose(client, RETURNS if is_return else ORDERS, kind)
            message.behaviour = draw_behaviour(dice, BEHAVIOUR_WEIGHTS)
            details = {}
            # The other kinds become visible at an unknown time, so they keep the tag of all versions.
            if kind is Kind.PLAIN:
                message.tag = dice.choice(TAGS)
            elif kind is Kind.DELAYED:
                message.delay_ms = SHORT_DELAY_SECONDS * 1000
            elif abilities.answers_checks and dice.random() < OPEN_SHARE:
                details["transaction"] = "open"
            else:
                details["transaction"] = "commit" if kind is Kind.COMMITTED else "rollback"
            self.attempt(message, **details)

    def send_keyed(self, protocol: str, clients: list[str], dice: random.Random) -> None:
        while not self.is_stopping.wait(1 / KEYED_PER_SECOND):
            shard = dice.randrange(MESSAGE_GROUPS)
            message = self.compose(dice.choice(clients), PARCELS, Kind.KEYED)
            message.message_group = f"{protocol}-{shard}"
            message.behaviour = draw_behaviour(dice, KEYED_BEHAVIOUR_WEIGHTS)
            # The next message of the group must not be stored first, so a failed send is repeated.
            while not self.attempt(message, messageGroup=message.message_group, shard=shard):
                if self.is_stopping.wait(1):
                    return
