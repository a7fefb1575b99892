"""The cases that every client runs. Each has a topic and a consumer group of its own, so all of them can run at once."""

from __future__ import annotations

import asyncio
import math
import random
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial

from .drivers import ClientError
from .fixture import ARRIVAL_SECONDS, INVISIBLE_SECONDS, SETTLE_SECONDS, SILENCE_SECONDS, Failure, Fixture, require, require_equal
from .servers import Group

# A message may seem this much too early, as times are taken in the harness, and RocketMQ's timers have steps of a second.
TOLERANCE_SECONDS = 1.5
# A message whose acknowledgement had no effect comes again within this time: the invisible time, and a poll of 20 s.
REDELIVERY_SECONDS = INVISIBLE_SECONDS + 25


@dataclass
class Case:
    id: str
    title: str
    run: Callable[[Fixture], Awaitable[None]]
    is_raftmq_only: bool = False

    @property
    def is_secured(self) -> bool:
        return self.id.startswith("secured/")


async def fields_arrive(fixture: Fixture, kind: str) -> None:
    await fixture.create()
    consumer, producer = await fixture.consumer(kind), await fixture.producer()
    properties = {"region": "north", "note": "größer 大"}
    receipt = await producer.send("café ☕", tag="paid", keys=["order-1", "user-2"], properties=properties)
    (message,) = await fixture.deliveries(consumer, 1)
    require_equal("id", message.message_id, receipt["messageId"])
    require_equal("topic, body and tag", (message.topic, message.body, message.tag), (fixture.topic, "café ☕", "paid"))
    require_equal("keys", sorted(message.keys), ["order-1", "user-2"])
    require_equal("properties", {name: message.properties.get(name) for name in properties}, properties)
    require_equal("attempt", message.attempt, 1)


async def concurrent_sends_arrive_once(fixture: Fixture) -> None:
    await fixture.create()
    consumer, producer = await fixture.consumer("simple"), await fixture.producer()
    bodies = [f"message {number}" for number in range(20)]
    await asyncio.gather(*map(producer.send, bodies))
    await fixture.require_exactly(consumer, bodies)


async def large_body_arrives(fixture: Fixture) -> None:
    await fixture.create()
    consumer, producer = await fixture.consumer("simple"), await fixture.producer()
    body = random.randbytes(1 << 19).hex()
    await producer.send(body)
    (message,) = await fixture.deliveries(consumer, 1)
    require(message.body == body, "the body has changed")


async def compressed_body_arrives(fixture: Fixture) -> None:
    await fixture.create()
    consumer = await fixture.consumer("simple")
    body = "a line that repeats\n" * 500
    await fixture.system.remoting.send_compressed(fixture.topic, body)
    (message,) = await fixture.deliveries(consumer, 1)
    require(message.body == body, "the application gets the compressed bytes")


async def delayed_message_waits(fixture: Fixture) -> None:
    await fixture.create("DELAY")
    consumer, producer = await fixture.consumer("simple"), await fixture.producer()
    due = math.ceil(time.time()) + 8
    await producer.send("later", deliverAt=due)
    (message,) = await fixture.deliveries(consumer, 1, 8)
    require(message.time > due - TOLERANCE_SECONDS, f"the message came {due - message.time:.1f} s early")


async def recalled_message_never_arrives(fixture: Fixture) -> None:
    await fixture.create("DELAY")
    consumer, producer = await fixture.consumer("simple"), await fixture.producer()
    due = math.ceil(time.time()) + 12
    receipt = await producer.send("recalled", deliverAt=due)
    await producer.send("kept", deliverAt=due)
    await producer.call("recall", recallHandle=receipt.get("recallHandle") or "")
    await fixture.require_exactly(consumer, ["kept"])


async def clients_shut_down(fixture: Fixture) -> None:
    await fixture.create()
    consumer = await fixture.driver.start("simple", fixture.access, fixture.topic, fixture.group)
    producer = await fixture.producer()
    await producer.send("last")
    await producer.call("close")
    await consumer.call("close")


async def commit_delivers(fixture: Fixture) -> None:
    await fixture.create("TRANSACTION")
    consumer, producer = await fixture.consumer("simple"), await fixture.producer()
    begin = time.time()
    await producer.send("committed", transaction="commit", holdSeconds=3)
    await fixture.require_exactly(consumer, ["committed"])
    require(consumer.deliveries[0].time >= begin + 3, "the message came before its commit")


async def rollback_discards(fixture: Fixture) -> None:
    await fixture.create("TRANSACTION")
    consumer, producer = await fixture.consumer("simple"), await fixture.producer()
    # If the rollback had no effect, the checker would commit the message.
    await producer.send("rolled back", transaction="rollback", properties={"resolution": "commit"})
    await producer.send("committed", transaction="commit")
    await fixture.require_exactly(consumer, ["committed"], 20)


async def checker_decides(fixture: Fixture) -> None:
    await fixture.create("TRANSACTION")
    consumer, producer = await fixture.consumer("simple"), await fixture.producer()
    for resolution in ("rollback", "commit"):
        await producer.send(resolution, transaction="open", properties={"resolution": resolution})
    await fixture.watch(ARRIVAL_SECONDS, lambda: len(set(producer.bodies())) == 2)
    require_equal("checked messages", sorted(set(producer.bodies())), ["commit", "rollback"])
    await fixture.require_exactly(consumer, ["commit"])


async def tags_filter(fixture: Fixture, kind: str) -> None:
    await fixture.create()
    consumer, producer = await fixture.consumer(kind, "red||blue"), await fixture.producer()
    await producer.send("no tag")
    for tag in ("red", "green", "blue"):
        await producer.send(tag, tag=tag)
    await fixture.require_exactly(consumer, ["red", "blue"])


async def sql_filters(fixture: Fixture, kind: str) -> None:
    await fixture.create()
    consumer, producer = await fixture.consumer(kind, "price > 10 AND region = 'north'", sql=True), await fixture.producer()
    for price, region in (("5", "north"), ("20", "north"), ("20", "south"), ("100", "north")):
        await producer.send(f"{price} {region}", properties={"price": price, "region": region})
    await fixture.require_exactly(consumer, ["20 north", "100 north"])


async def fifo_keeps_order(fixture: Fixture, kind: str) -> None:
    await fixture.create("FIFO")
    consumer, producer = await fixture.consumer(kind), await fixture.producer()
    sent = {group: [f"{group} {number}" for number in range(10)] for group in ("ann", "bob", "cy")}
    for bodies in zip(*sent.values()):
        for group, body in zip(sent, bodies):
            await producer.send(body, messageGroup=group)
    # A simple consumer asks one queue after the other, and waits at each that is empty.
    await fixture.deliveries(consumer, 30, 90)
    for group, expected in sent.items():
        require_equal(f"group {group}", [message.body for message in consumer.deliveries if message.message_group == group], expected)


async def acknowledged_message_stays_away(fixture: Fixture) -> None:
    await fixture.create()
    consumer, producer = await fixture.consumer("simple"), await fixture.producer()
    await producer.send("once")
    await fixture.require_exactly(consumer, ["once"], REDELIVERY_SECONDS)


async def unacknowledged_message_returns(fixture: Fixture) -> None:
    await fixture.create()
    consumer, producer = await fixture.consumer("simple", acks=False), await fixture.producer()
    await producer.send("twice")
    first, second = await fixture.deliveries(consumer, 2, INVISIBLE_SECONDS)
    pause = second.time - first.time
    require(pause > INVISIBLE_SECONDS - TOLERANCE_SECONDS, f"the message came again after {pause:.1f} s")
    require_equal("id, topic and attempt", (second.message_id, second.topic, second.attempt), (first.message_id, fixture.topic, 2))
    await consumer.ack(second)


async def changed_invisible_time_holds(fixture: Fixture) -> None:
    await fixture.create()
    consumer, producer = await fixture.consumer("simple", acks=False), await fixture.producer()
    await producer.send("slow")
    (first,) = await fixture.deliveries(consumer, 1)
    changed = time.time()
    await consumer.change_invisible(first, 25)
    _, second = await fixture.deliveries(consumer, 2, 25)
    require(second.time - changed > 25 - TOLERANCE_SECONDS, f"the message came again after {second.time - changed:.1f} s")


async def ack_follows_change(fixture: Fixture) -> None:
    await fixture.create()
    consumer, producer = await fixture.consumer("simple", acks=False), await fixture.producer()
    await producer.send("once")
    (message,) = await fixture.deliveries(consumer, 1)
    await consumer.change_invisible(message, INVISIBLE_SECONDS + 2)
    await consumer.ack(message)
    await fixture.require_exactly(consumer, ["once"], REDELIVERY_SECONDS)


async def ignored_message_becomes_dead_letter(fixture: Fixture) -> None:
    await fixture.create(max_retries=1)
    consumer, producer = await fixture.consumer("simple", acks=False), await fixture.producer()
    await producer.send("poison")
    await fixture.deliveries(consumer, 2, INVISIBLE_SECONDS)
    await fixture.require_dead_letter("poison")
    await fixture.require_exactly(consumer, ["poison"] * 2)


async def consumers_share_messages(fixture: Fixture) -> None:
    await fixture.create()
    first, second, producer = await fixture.consumer("push"), await fixture.consumer("push"), await fixture.producer()
    bodies = [f"message {number:02}" for number in range(40)]
    for body in bodies:
        await producer.send(body)
    await fixture.watch(ARRIVAL_SECONDS, lambda: len(first.deliveries + second.deliveries) >= len(bodies))
    await fixture.watch(SILENCE_SECONDS)
    require_equal("deliveries", sorted(first.bodies() + second.bodies()), bodies)
    require(bool(first.deliveries and second.deliveries), "one consumer got all messages")


async def failed_message_is_retried(fixture: Fixture) -> None:
    await fixture.create()
    consumer, producer = await fixture.consumer("push"), await fixture.producer()
    await producer.send("third time", properties={"failures": "2"})
    await fixture.deliveries(consumer, 3, ARRIVAL_SECONDS)
    await fixture.watch(SILENCE_SECONDS)
    require_equal("attempts", [message.attempt for message in consumer.deliveries], [1, 2, 3])


async def failing_message_becomes_dead_letter(fixture: Fixture) -> None:
    await fixture.create(max_retries=1)
    consumer, producer = await fixture.consumer("push"), await fixture.producer()
    await producer.send("poison", properties={"failures": "1000"})
    await fixture.deliveries(consumer, 2)
    await fixture.require_dead_letter("poison")
    await fixture.require_exactly(consumer, ["poison"] * 2)


async def fifo_retry_holds_back(fixture: Fixture) -> None:
    await fixture.create("FIFO")
    consumer, producer = await fixture.consumer("push"), await fixture.producer()
    await producer.send("first", messageGroup="ann", properties={"failures": "2"})
    await producer.send("second", messageGroup="ann")
    await fixture.deliveries(consumer, 4)
    require_equal("deliveries", consumer.bodies(), ["first", "first", "first", "second"])


async def fifo_dead_letter_frees_group(fixture: Fixture) -> None:
    await fixture.create("FIFO", max_retries=1)
    consumer, producer = await fixture.consumer("push"), await fixture.producer()
    await producer.send("poison", messageGroup="ann", properties={"failures": "1000"})
    await producer.send("next", messageGroup="ann")
    await fixture.deliveries(consumer, 3)
    require_equal("deliveries", consumer.bodies(), ["poison", "poison", "next"])
    await fixture.require_dead_letter("poison")


async def slow_listener_keeps_message(fixture: Fixture) -> None:
    await fixture.create()
    consumer, producer = await fixture.consumer("push"), await fixture.producer()
    await producer.send("slow", properties={"workSeconds": "75"})
    await fixture.require_exactly(consumer, ["slow"], 85)


async def log_in(fixture: Fixture, topic_actions: str) -> None:
    """Creates the topic, the group and a user with these rights in a secured group, and lets the case's clients use that user."""
    assert isinstance(fixture.system, Group)
    administer = partial(asyncio.to_thread, fixture.system.command)
    await administer("topic", "create", fixture.topic)
    await administer("group", "create", fixture.group)
    rules = ["--allow", f"Topic:{fixture.topic}={topic_actions}", "--allow", f"Group:{fixture.group}=Sub"]
    user, secret = (await administer("user", "add", fixture.topic, *rules)).split()[-1].split(":", 1)
    fixture.access |= {"user": user, "secret": secret}
    await asyncio.sleep(SETTLE_SECONDS)


async def user_sends_and_receives(fixture: Fixture, kind: str) -> None:
    await log_in(fixture, "Pub,Sub")
    consumer, producer = await fixture.consumer(kind), await fixture.producer()
    await producer.send("signed")
    await fixture.require_exactly(consumer, ["signed"])


async def require_refused_send(fixture: Fixture) -> None:
    try:
        producer = await fixture.producer()
        await producer.send("refused")
    except ClientError:
        return
    raise Failure("the send has succeeded")


async def wrong_secret_is_refused(fixture: Fixture) -> None:
    await log_in(fixture, "Pub")
    # This send shows that only the secret keeps the next one from succeeding.
    await (await fixture.producer()).send("signed")
    fixture.access["secret"] = "another secret"
    await require_refused_send(fixture)


async def send_without_permission_is_refused(fixture: Fixture) -> None:
    await log_in(fixture, "Sub")
    consumer = await fixture.consumer("simple")
    await require_refused_send(fixture)
    await fixture.require_exactly(consumer, [])


def consumer_cases(kind: str) -> list[Case]:
    return [
        Case(f"{kind}/fields", "Id, body, tag, keys and properties arrive unchanged", partial(fields_arrive, kind=kind)),
        Case(f"{kind}/tags", "Filter by tags", partial(tags_filter, kind=kind)),
        Case(f"{kind}/sql", "Filter by SQL92", partial(sql_filters, kind=kind)),
        Case(f"{kind}/fifo", "FIFO messages of three groups arrive in order", partial(fifo_keeps_order, kind=kind)),
    ]


SECTIONS = {
    "Sending": [
        Case("send/concurrent", "20 sends at the same time", concurrent_sends_arrive_once),
        Case("send/large", "A body of 1 MiB", large_body_arrives),
        Case("send/delayed", "A delayed message waits for its time", delayed_message_waits),
        Case("send/recall", "A recalled message never arrives", recalled_message_never_arrives),
        Case("send/close", "A producer and a consumer shut down", clients_shut_down),
    ],
    "Transactions": [
        Case("transaction/commit", "A message arrives after its commit", commit_delivers),
        Case("transaction/rollback", "A rollback discards the message", rollback_discards),
        Case("transaction/check", "The checker commits one open transaction and rolls back another", checker_decides),
    ],
    "Simple consumers": [
        *consumer_cases("simple"),
        Case("simple/ack", "An acknowledged message does not come again", acknowledged_message_stays_away),
        Case("simple/retry", "Any other comes again after its invisible time", unacknowledged_message_returns),
        Case("simple/change", "A changed invisible time holds", changed_invisible_time_holds),
        Case("simple/change-ack", "An acknowledgement after such a change", ack_follows_change),
        Case("simple/dead-letter", "A dead letter after the group's retries", ignored_message_becomes_dead_letter),
        Case("simple/compressed", "A body that a remoting producer compressed with zlib", compressed_body_arrives),
    ],
    "Push consumers": [
        *consumer_cases("push"),
        Case("push/share", "Two consumers share the messages", consumers_share_messages),
        Case("push/retry", "A failed message is retried", failed_message_is_retried),
        Case("push/dead-letter", "A dead letter after the group's retries", failing_message_becomes_dead_letter),
        Case("push/fifo-retry", "A failed FIFO message holds back the next", fifo_retry_holds_back),
        Case("push/fifo-dead-letter", "A FIFO dead letter makes way for the next", fifo_dead_letter_frees_group),
        Case("push/slow", "A listener that takes 75 s gets its message once", slow_listener_keeps_message),
    ],
    "Secured group (RaftMQ only)": [
        Case("secured/simple", "A user sends, and receives with a simple consumer", partial(user_sends_and_receives, kind="simple")),
        Case("secured/push", "A user sends, and receives with a push consumer", partial(user_sends_and_receives, kind="push")),
        Case("secured/secret", "A wrong secret is refused", wrong_secret_is_refused),
        Case("secured/permission", "A send without the permission is refused", send_without_permission_is_refused),
    ],
}
CASES = [case for cases in SECTIONS.values() for case in cases]
