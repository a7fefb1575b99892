"""The topic, the consumer group and the clients of one case, and the checks that cases share."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Iterable, Mapping

from .drivers import Client, Delivery, Driver
from .servers import Group, RocketMq

# This is the shortest invisible time that RocketMQ's proxy accepts.
INVISIBLE_SECONDS = 10
# A message that is due has to arrive within this time. RocketMQ can miss it for one whole poll of 20 s.
ARRIVAL_SECONDS = 45
# A case watches this long for messages that must not come.
SILENCE_SECONDS = 5
# A case waits this long after it has created something, until routes are known and the first receive has reached the broker.
SETTLE_SECONDS = 3


class Failure(Exception):
    """The application has seen something else than it should."""


def require(condition: bool, failure: str) -> None:
    if not condition:
        raise Failure(failure)


def require_equal(what: str, seen: object, expected: object) -> None:
    require(seen == expected, f"{what}: expected {expected}, got {seen}")


class Fixture:
    def __init__(self, system: Group | RocketMq, driver: Driver, case_id: str) -> None:
        self.system = system
        self.driver = driver
        self.access = system.access(driver.language)
        self.topic = f"{driver.language}-{case_id.replace('/', '-')}"
        self.group = f"{self.topic}-group"
        self.receivers: list[asyncio.Task[None]] = []

    async def create(
        self, message_type: str = "NORMAL", max_retries: int = 16, attributes: Mapping[str, str] = {}
    ) -> None:
        """Creates the topic, and the group with these attributes. FIFO and LITE are consumed in order."""
        if message_type == "LITE":
            attributes = {"lite.bind.topic": self.topic, **attributes}
        orderly = message_type in ("FIFO", "LITE")
        await self.system.remoting.create_topic(self.topic, message_type)
        await self.system.remoting.create_group(self.group, orderly, max_retries, attributes)
        await asyncio.sleep(SETTLE_SECONDS)

    async def producer(self) -> Client:
        return await self.driver.start("producer", self.access, self.topic)

    async def consumer(self, kind: str, expression: str = "*", sql: bool = False, acks: bool = True) -> Client:
        """Starts a push consumer, or a simple one that keeps receiving until the case ends."""
        consumer = await self.driver.start(kind, self.access, self.topic, self.group, expression, sql)
        if kind in ("simple", "liteSimple"):
            self.receivers.append(asyncio.create_task(keep_receiving(consumer, acks)))
        await asyncio.sleep(SETTLE_SECONDS)
        return consumer

    async def watch(self, seconds: float, until: Callable[[], bool] = lambda: False) -> None:
        """Waits, and fails as soon as a receive or an acknowledgement does."""
        deadline = time.monotonic() + seconds
        while not until() and time.monotonic() < deadline:
            await asyncio.sleep(0.1)
            for receiver in self.receivers:
                if receiver.done():
                    receiver.result()

    async def deliveries(self, client: Client, count: int, extra_seconds: float = 0) -> list[Delivery]:
        """Returns the client's first deliveries, once there are enough."""
        await self.watch(ARRIVAL_SECONDS + extra_seconds, lambda: len(client.deliveries) >= count)
        require(len(client.deliveries) >= count, f"{len(client.deliveries)} of {count} deliveries have arrived")
        return client.deliveries[:count]

    async def require_exactly(self, client: Client, bodies: Iterable[str], silence_seconds: float = SILENCE_SECONDS) -> None:
        """Requires these deliveries in any order, and then no more."""
        expected = Counter(bodies)
        await self.deliveries(client, expected.total())
        await self.watch(silence_seconds)
        seen = Counter(client.bodies())
        require(seen == expected, f"missing: {sorted(expected - seen)}, unexpected: {sorted(seen - expected)}")

    async def require_dead_letter(self, body: str) -> None:
        deadline = time.monotonic() + ARRIVAL_SECONDS
        while not (stored := await self.system.remoting.stored_bodies(f"%DLQ%{self.group}", 1)) and time.monotonic() < deadline:
            await self.watch(1)
        require_equal("dead letters", stored, [body])

    async def stop_receiving(self) -> None:
        for receiver in self.receivers:
            receiver.cancel()
        await asyncio.gather(*self.receivers, return_exceptions=True)


async def keep_receiving(consumer: Client, acks: bool) -> None:
    while True:
        for delivery in await consumer.receive(INVISIBLE_SECONDS):
            if acks:
                await consumer.ack(delivery)
