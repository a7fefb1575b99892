"""An application that sends and consumes steadily during a fault, and the figures of what it has noticed."""

from __future__ import annotations

import asyncio
import itertools
import math
import time
from collections import Counter
from dataclasses import dataclass, field

from .drivers import Client, ClientError, Driver, NoAnswer, Unsupported
from .fixture import SETTLE_SECONDS
from .servers import Group, RocketMq

SEND_PAUSE_SECONDS = 0.05
# The application waits this long after a receive has failed.
RECEIVE_PAUSE_SECONDS = 0.1
INVISIBLE_SECONDS = 15
# A gap counts as endless if it has lasted this long when the measurement ends.
ENDLESS_GAP_SECONDS = 30

# A figure is None if the client lacks the consumer that it is about.
Figures = dict[str, float | None]


@dataclass
class Error:
    time: float
    call: str
    text: str


@dataclass
class Application:
    """One producer, and a consumer of each kind that the client has, each in a group of its own."""

    producer: Client
    consumers: dict[str, Client]
    acknowledged: dict[str, float] = field(default_factory=dict)
    errors: list[Error] = field(default_factory=list)

    @staticmethod
    async def start(system: Group | RocketMq, driver: Driver, topic: str) -> Application:
        access = system.access(driver.language)
        await system.remoting.create_topic(topic, "NORMAL")
        for kind in ("simple", "push"):
            await system.remoting.create_group(f"{topic}-{kind}")
        await asyncio.sleep(SETTLE_SECONDS)
        consumers = {}
        for kind in ("simple", "push"):
            try:
                consumers[kind] = await driver.start(kind, access, topic, f"{topic}-{kind}")
            except Unsupported:
                continue
        return Application(await driver.start("producer", access, topic), consumers)

    async def keep_sending(self, until: asyncio.Event) -> None:
        for body in map(str, itertools.count()):
            if until.is_set():
                return
            try:
                await self.producer.send(body)
                self.acknowledged[body] = time.time()
            except (ClientError, NoAnswer) as error:
                self.errors.append(Error(time.time(), "send", str(error)))
            await asyncio.sleep(SEND_PAUSE_SECONDS)

    async def keep_receiving(self) -> None:
        consumer = self.consumers["simple"]
        while True:
            try:
                batch = await consumer.receive(INVISIBLE_SECONDS)
            except (ClientError, NoAnswer) as error:
                self.errors.append(Error(time.time(), "receive", str(error)))
                await asyncio.sleep(RECEIVE_PAUSE_SECONDS)
                continue
            outcomes = await asyncio.gather(*map(consumer.ack, batch), return_exceptions=True)
            self.errors.extend(Error(time.time(), "ack", str(error)) for error in outcomes if error)

    def is_flowing(self) -> bool:
        return all(consumer.deliveries for consumer in self.consumers.values())

    def missing(self, since: float) -> set[str]:
        """Returns the messages that were acknowledged since then, and that a consumer has not got."""
        sent = {body for body, at in self.acknowledged.items() if at >= since}
        return {body for consumer in self.consumers.values() for body in sent.difference(consumer.bodies())}

    def figures(self, begin: float, end: float, stored_bodies: list[str]) -> Figures:
        stored = Counter(stored_bodies)
        failed = Counter(error.call for error in self.errors if error.time >= begin)
        gaps = {kind: longest_gap([message.time for message in client.deliveries], begin, end) for kind, client in self.consumers.items()}
        return {
            "failed sends": failed["send"],
            "failed receives": failed["receive"],
            "failed acks": failed["ack"],
            "longest gap between sends, s": longest_gap(list(self.acknowledged.values()), begin, end),
            "between receives, s": gaps["simple"],
            "between pushes, s": gaps.get("push"),
            "stored twice": stored.total() - len(stored),
            "delivered again": sum((Counter(consumer.bodies()) - stored).total() for consumer in self.consumers.values()),
            "not delivered": len(self.missing(begin) & set(stored)),
            "lost": len(self.acknowledged.keys() - stored.keys()),
        }


def longest_gap(times: list[float], begin: float, end: float) -> float:
    inside = [begin, *(at for at in times if begin < at < end), end]
    if end - inside[-2] > ENDLESS_GAP_SECONDS:
        return math.inf
    return max(later - earlier for earlier, later in itertools.pairwise(inside))
