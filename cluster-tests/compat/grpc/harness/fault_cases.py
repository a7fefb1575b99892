"""The cases that take priorities and lite topics through a fault, which hits those of all clients at once."""

from __future__ import annotations

import asyncio
import itertools
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TypeVar

from .cases import Case
from .drivers import Client, ClientError, run_driver
from .fixture import ARRIVAL_SECONDS, SETTLE_SECONDS, Fixture, require_equal
from .lite_cases import require_child_order, send_each, subscriber
from .priority_cases import BATCH_SIZE, LEVELS, RETURN_SECONDS
from .priority_cases import require_highest_first, send_backlog, start_clients, take

# A push consumer's message returns after this time if it was lost on its way.
PUSH_INVISIBLE_SECONDS = 60
PAUSE_SECONDS = 0.2

Result = TypeVar("Result")


class SharedFault:
    """A fault that begins when every case is ready for it, or has failed."""

    def __init__(self) -> None:
        self.ready: set[Fixture] = set()
        self.over = asyncio.Event()

    async def inject(self, cases: int, fault: Callable[[], Awaitable[object]]) -> None:
        while len(self.ready) < cases:
            await asyncio.sleep(PAUSE_SECONDS)
        await fault()
        self.over.set()

    async def run(self, case: Callable[[Fixture, SharedFault], Awaitable[None]], fixture: Fixture) -> None:
        try:
            await case(fixture, self)
        finally:
            self.ready.add(fixture)

    async def send_through(
        self, fixture: Fixture, producer: Client, field: str, values: tuple[object, ...]
    ) -> list[str]:
        """Sends with each value of a field in turn until the fault is over, and returns the bodies."""
        self.ready.add(fixture)
        bodies: list[str] = []
        turns = itertools.cycle(values)
        while not self.over.is_set():
            value = next(turns)
            bodies.append(f"{value} during {len(bodies)}")
            await repeat_on_error(partial(producer.send, bodies[-1], **{field: value}))
            await asyncio.sleep(PAUSE_SECONDS)
        return bodies


async def repeat_on_error(call: Callable[[], Awaitable[Result]]) -> Result:
    deadline = time.monotonic() + ARRIVAL_SECONDS
    while True:
        try:
            return await call()
        except ClientError:
            if time.monotonic() > deadline:
                raise
        await asyncio.sleep(PAUSE_SECONDS)


async def priorities_survive(fixture: Fixture, fault: SharedFault) -> None:
    await fixture.create("PRIORITY")
    consumer, producer = await start_clients(fixture)
    await producer.send("3 acknowledged", priority=3)
    await take(consumer, 1)
    await producer.send("2 retried", priority=2)
    await take(consumer, 1, acks=False)
    consumer.deliveries.clear()
    bodies = {"2 retried", *await send_backlog(producer, LEVELS, BATCH_SIZE)}
    bodies.update(await fault.send_through(fixture, producer, "priority", LEVELS))
    await fixture.watch(RETURN_SECONDS)
    while bodies - set(consumer.bodies()):
        await repeat_on_error(partial(take, consumer, 1))
    require_equal("unexpected bodies", set(consumer.bodies()) - bodies, set())
    retries = [(message.body, message.attempt) for message in consumer.deliveries if message.attempt != 1]
    require_equal("retries", retries, [("2 retried", 2)])
    require_highest_first(consumer.deliveries)


async def children_keep_flowing(fixture: Fixture, fault: SharedFault) -> None:
    await fixture.create("LITE")
    consumer = await subscriber(fixture, *"abc")
    producer = await fixture.producer()
    bodies = await send_each(producer, "abc", [0])
    await fixture.deliveries(consumer, len(bodies))
    bodies += await fault.send_through(fixture, producer, "liteTopic", tuple("abc"))
    await fixture.watch(PUSH_INVISIBLE_SECONDS + ARRIVAL_SECONDS, lambda: {*bodies} <= {*consumer.bodies()})
    require_equal("missing bodies", set(bodies) - set(consumer.bodies()), set())
    # A repeated send or a lost acknowledgement makes a duplicate, so first deliveries count.
    require_child_order(dict.fromkeys(consumer.bodies()), bodies)


async def child_keeps_offset_and_attempts(fixture: Fixture, fault: SharedFault) -> None:
    await fixture.create("LITE")
    producer = await fixture.producer()
    # Orderly clients count their own retries. The broker's count shows only if the application dies at work.
    async with run_driver(fixture.driver.language, fixture.driver.home / "killed") as driver:
        killed = await driver.start("litePush", fixture.access, fixture.topic, fixture.group)
        await fixture.watch(SETTLE_SECONDS)
        await killed.subscribe("a")
        await send_each(producer, "a", [0])
        await fixture.deliveries(killed, 1)
        await producer.send("a 1", liteTopic="a", properties={"workSeconds": "3"})
        await fixture.deliveries(killed, 2)
    await send_each(producer, "a", [2])
    fault.ready.add(fixture)
    await fault.over.wait()
    consumer = await subscriber(fixture, "a")
    messages = await fixture.deliveries(consumer, 2, PUSH_INVISIBLE_SECONDS)
    seen = [(message.body, message.attempt) for message in messages]
    require_equal("bodies and attempts", seen, [("a 1", 2), ("a 2", 1)])


def cases(name: str, fault: SharedFault) -> list[Case]:
    rows = [
        ("priority", "Priorities keep their messages, order and attempts", priorities_survive),
        ("lite-order", "Children keep their messages, order and subscribers", children_keep_flowing),
        ("lite-attempts", "A child keeps its offset and attempts", child_keeps_offset_and_attempts),
    ]
    return [Case(f"{name}/{suffix}", title, partial(fault.run, case)) for suffix, title, case in rows]
