"""The cases by their ids. Each has its own topics and groups, and returns a description of the result."""

from __future__ import annotations

import statistics
import threading
import time
from collections.abc import Callable, Sequence
from typing import Any

from rocketmq.exceptions import RocketMQException  # type: ignore[import-not-found]

import admin
from fixture import SETTLE_SECONDS, ARRIVAL_SECONDS, Fixture, await_that
from inbox import Delivery, Inbox, require

QUEUES = 4
# The largest allowed deviations of a delay, measured by the broker's store time: times are rounded, and the machine may be busy.
EARLY_SECONDS_MAX = 1.1
LATE_SECONDS_MAX = 6
LEVEL_SECONDS = (1, 5, 10)
WAKE_UP_SECONDS_MAX = 0.5  # without the wake-up, a broker checks a waiting pull only every 5 s
DEAD_LETTER_SECONDS_MAX = 10  # the longest time for a dead letter to arrive
TAKEOVER_SECONDS = 100  # the longest time until a lock expires that its owner has not released
FAILOVER_SECONDS = 75  # the longest wait for the client to use the new leader, as it refreshes routes every 30 s
COMMIT_SECONDS = 6  # the client's interval for committing offsets, and one second more


# --- sending ---


def new_topic(f: Fixture) -> str:
    topic, inbox = f.new_topic(), Inbox()
    keys = [f"k-{i}" for i in range(20)]
    for key in keys:
        f.send(topic, key)
    f.collect(f.group(), topic, inbox)
    inbox.await_keys(keys, ARRIVAL_SECONDS)
    inbox.require_exactly(keys)
    return f"created by the first send, {len({d.queue for d in inbox.all()})} queues used"


def asynchronous(f: Fixture) -> str:
    topic, inbox = f.topic(QUEUES), Inbox()
    answers: list[Any] = []
    failures: list[Any] = []
    f.collect(f.group(), topic, inbox)
    keys = [f"k-{i}" for i in range(200)]
    messages = [f.message(topic, key) for key in keys]  # the client uses these objects until it has the replies
    for message in messages:
        f.sender().send_async(message, answers.append, failures.append)
    await_that(ARRIVAL_SECONDS, "the replies", lambda: len(answers) + len(failures) == len(keys))
    require(not failures, f"{len(failures)} failed: {failures[:1]}")
    inbox.await_keys(keys, ARRIVAL_SECONDS)
    inbox.require_exactly(keys)
    require({a.msg_id for a in answers} == {d.id for d in inbox.all()}, "the ids sent and received differ")
    return "200 at once, each acknowledged and received once"


def one_way(f: Fixture) -> str:
    topic, inbox = f.topic(QUEUES), Inbox()
    f.collect(f.group(), topic, inbox)
    keys = [f"k-{i}" for i in range(200)]
    for key in keys:
        f.sender().send_oneway(f.message(topic, key))
    inbox.await_keys(keys, ARRIVAL_SECONDS)
    inbox.require_exactly(keys)
    return "200, each received once"


def by_key(f: Fixture) -> str:
    topic, inbox = f.topic(QUEUES), Inbox()
    f.collect(f.group(), topic, inbox, orderly=True)
    keys = [f"k{i % 10}-{i // 10}" for i in range(100)]
    for i, key in enumerate(keys):
        f.send_by(i % 10, topic, key)
    inbox.await_keys(keys, ARRIVAL_SECONDS)
    for shard in range(10):
        own = [d for d in inbox.all() if d.key.startswith(f"k{shard}-")]
        require({d.queue for d in own} == {shard % QUEUES}, f"key {shard} went to the queues {[d.queue for d in own]}")
        require([d.key for d in own] == [f"k{shard}-{i}" for i in range(10)], f"key {shard} arrived as {[d.key for d in own]}")
    return "10 keys of 10 messages, each key in one queue and in order"


def content(f: Fixture) -> str:
    topic, inbox = f.topic(QUEUES), Inbox()
    f.collect(f.group(), topic, inbox)
    body = "a text that the client compresses, ü 中 \U0001f680; " * 1_000
    sent = f.send(topic, "k", body=body, number="ü 中")
    inbox.await_keys([body], ARRIVAL_SECONDS)
    (d,) = inbox.all()
    require((d.id, d.tags, d.keys, d.property) == (sent.msg_id, "Tag", "k", "ü 中"), f"sent {sent}, received {d.id}, {d.tags}, {d.keys}, {d.property}")
    return f"a body of {len(body.encode())} bytes with tag, keys and property"


# --- groups ---


class Rounds:
    """Finds the queues of each member: sends one message to each queue and records who gets it, as the client does not report its
    queues."""

    def __init__(self, f: Fixture, topic: str, queues: int, inbox: Inbox) -> None:
        self.f, self.topic, self.queues, self.inbox = f, topic, queues, inbox
        self.keys: list[str] = []
        self.count = 0

    def shares(self) -> dict[str, set[int]]:
        self.count += 1
        keys = self.f.send_many(self.topic, f"round{self.count}", self.queues)
        self.keys += keys
        self.inbox.await_keys(keys, ARRIVAL_SECONDS)
        by_member: dict[str, set[int]] = {}
        for d in self.inbox.all():
            if d.key in keys:
                by_member.setdefault(d.member, set()).add(d.queue)
        return by_member

    def await_shares(self, what: str, *sizes: int) -> int:
        def shared() -> bool:
            time.sleep(0.2)
            return sorted(len(queues) for queues in self.shares().values()) == list(sizes)

        return await_that(ARRIVAL_SECONDS, what, shared)


def join_leave(f: Fixture) -> str:
    topic, group, inbox = f.topic(8), f.group(), Inbox()
    rounds = Rounds(f, topic, 8, inbox)
    f.collect(group, topic, inbox, member="a")
    rounds.await_shares("the only member to get all queues", 8)
    other = f.collect(group, topic, inbox, member="b")
    join = rounds.await_shares("two members to share the queues", 4, 4)
    f.end(other)
    leave = rounds.await_shares("the remaining member to get all queues", 8)
    inbox.await_keys(rounds.keys, ARRIVAL_SECONDS)
    return f"shared within {join} ms, taken over within {leave} ms"


def crash(f: Fixture) -> str:
    topic, group, inbox = f.topic(8), f.group(), Inbox()
    rounds = Rounds(f, topic, 8, inbox)
    f.collect(group, topic, inbox, member="a")
    rounds.await_shares("the only member to get all queues", 8)
    process = f.member(group, topic)
    try:
        await_that(ARRIVAL_SECONDS, "the other member to have queues", lambda: has_other_member(rounds))
    finally:
        process.kill()
        process.wait()
    took = rounds.await_shares("the remaining member to get all queues", 8)
    return f"taken over within {took} ms"


def has_other_member(rounds: Rounds) -> bool:
    """Returns true if another member has half of the queues, so that their messages do not arrive here."""
    rounds.count += 1
    keys = rounds.f.send_many(rounds.topic, f"round{rounds.count}", rounds.queues)
    time.sleep(0.5)
    return len(rounds.inbox.missing(keys)) == rounds.queues // 2


# --- consuming ---


def push(f: Fixture) -> str:
    topic, inbox = f.topic(8), Inbox()
    f.collect(f.group(), topic, inbox)
    sent = {f"k-{i}": f.send(topic, f"k-{i}", number=f"k-{i}") for i in range(400)}
    inbox.await_keys(sent, ARRIVAL_SECONDS)
    time.sleep(SETTLE_SECONDS)
    inbox.require_exactly(sent)
    for d in inbox.all():
        result = sent[d.key]
        require((d.id, d.queue_offset, d.topic, d.tags, d.keys, d.property, d.reconsume_times)
                == (result.msg_id, result.offset, topic, "Tag", d.key, d.key, 0), f"sent {result}, received {d}")
    return "400 messages of 8 queues, each received once and unchanged"


def wake_up(f: Fixture) -> str:
    topic, inbox = f.topic(1), Inbox()
    f.collect(f.group(), topic, inbox)
    inbox.await_keys(f.send_many(topic, "first", 1), ARRIVAL_SECONDS)
    took = []
    for i in range(20):
        time.sleep(0.1)
        start = time.time()
        f.send(topic, f"k-{i}")
        inbox.await_keys([f"k-{i}"], ARRIVAL_SECONDS)
        took.append(inbox.of(f"k-{i}")[0].at - start)
    median = statistics.median(took)
    require(median < WAKE_UP_SECONDS_MAX, f"median from send to listener {median} s")
    return f"median from send to listener {median * 1000:.0f} ms"


def tags(f: Fixture) -> str:
    topic, two, every = f.topic(QUEUES), Inbox(), Inbox()
    f.collect(f.group(), topic, two, tags="TagA || TagC")
    f.collect(f.group(), topic, every)
    sent = {f"k-{i}": ("TagA", "TagB", "TagC")[i % 3] for i in range(90)}
    for key, tag in sent.items():
        f.send(topic, key, tag=tag)
    wanted = [key for key, tag in sent.items() if tag != "TagB"]
    every.await_keys(sent, ARRIVAL_SECONDS)
    two.await_keys(wanted, ARRIVAL_SECONDS)
    time.sleep(SETTLE_SECONDS)
    two.require_exactly(wanted)
    every.require_exactly(sent)
    return "two tags of three, and all"


def from_last(f: Fixture) -> str:
    """Checks the start of a new group. It starts with the first message of its topic if that still exists, although this client
    requests the last offset."""
    topic, inbox = f.topic(QUEUES), Inbox()
    keys = f.send_many(topic, "before", 40)
    f.collect(f.group(), topic, inbox)
    inbox.await_keys(keys, ARRIVAL_SECONDS)
    keys += f.send_many(topic, "after", 40)
    inbox.await_keys(keys, ARRIVAL_SECONDS)
    inbox.require_exactly(keys)
    return "received all from the first message on"


def check_takeover(
    f: Fixture, topic: str, join: Callable[[Inbox], Any], before: int, meanwhile_count: int, settle: float = 0
) -> None:
    """Checks that a member continues where the previous one has stopped: it gets the messages sent meanwhile, and none of the
    others again. `join` starts a member, which needs `settle` seconds until it receives new messages."""
    first, second = Inbox(), Inbox()
    consumer = join(first)
    time.sleep(settle)
    first.await_keys(f.send_many(topic, "k", before), ARRIVAL_SECONDS)
    time.sleep(COMMIT_SECONDS)
    f.end(consumer)
    meanwhile = f.send_many(topic, "meanwhile", meanwhile_count)
    join(second)
    second.await_keys(meanwhile, ARRIVAL_SECONDS)
    time.sleep(SETTLE_SECONDS)
    second.require_exactly(meanwhile)


def restart(f: Fixture) -> str:
    topic, group = f.topic(QUEUES), f.group()
    check_takeover(f, topic, lambda inbox: f.collect(group, topic, inbox), 100, 40)
    return "received the messages sent meanwhile, and none twice"


# --- retries and delays ---


def require_retries(inbox: Inbox, topic: str, sent: Any, delays: Sequence[int]) -> str:
    """Requires that a message arrived with the reconsume counts 0, 1 and so on, unchanged and after the right delays."""
    tries = inbox.all()
    require(len(tries) == len(delays) + 1, f"the message arrived {len(tries)} times instead of {len(delays) + 1}")
    seen = []
    for i, d in enumerate(tries):
        require((d.reconsume_times, d.topic, d.id) == (i, topic, sent.msg_id), f"sent {sent}, attempt {i} is {d}")
        if i > 0:
            delay, want = d.store_ms / 1000 - tries[i - 1].at, delays[i - 1]
            require(want - EARLY_SECONDS_MAX < delay < want + LATE_SECONDS_MAX, f"attempt {i} was due after {delay} s instead of {want}")
            seen.append(f"{delay * 1000:.0f}")
    return ", ".join(seen)


def growing_delay(f: Fixture) -> str:
    topic, group, inbox = f.topic(1), f.group(), Inbox()
    f.create_retry_topic(group)
    f.collect(group, topic, inbox, fails=lambda d: d.reconsume_times < 2)
    sent = f.send(topic, "k")
    inbox.await_that(40 + ARRIVAL_SECONDS, lambda: len(inbox.all()) == 3)
    return f"retried after {require_retries(inbox, topic, sent, (10, 30))} ms, the same message with reconsumeTimes 1, 2"


def dead_letter(f: Fixture) -> str:
    topic, group, inbox, dead = f.topic(1), f.group(), Inbox(), Inbox()
    admin.allow_retries(f.target.leader, group, 1)
    f.create_retry_topic(group)
    f.collect(group, topic, inbox, fails=lambda d: True)
    sent = f.send(topic, "k")
    inbox.await_that(10 + ARRIVAL_SECONDS, lambda: len(inbox.all()) == 2)
    require_retries(inbox, topic, sent, (10,))
    time.sleep(SETTLE_SECONDS)  # the client looks for a missing topic only every 30 s
    f.collect(f.group(), "%DLQ%" + group, dead)
    dead.await_keys(["k"], DEAD_LETTER_SECONDS_MAX)
    require([d.id for d in dead.all()] == [sent.msg_id], f"sent {sent}, dead letters: {dead.all()}")
    require(len(inbox.all()) == 2, f"the message arrived {len(inbox.all())} times instead of 2")
    return "two attempts with one retry allowed by the group's configuration, then a dead letter with the same id"


def levels(f: Fixture) -> str:
    topic, inbox = f.topic(QUEUES), Inbox()
    due: dict[str, float] = {}
    f.collect(f.group(), topic, inbox)
    for i in range(60):
        due[f"k-{i}"] = time.time() + LEVEL_SECONDS[i % 3]
        f.send(topic, f"k-{i}", level=i % 3 + 1)
    inbox.await_keys(due, ARRIVAL_SECONDS)
    time.sleep(SETTLE_SECONDS)
    inbox.require_exactly(due)
    late = sorted(d.store_ms / 1000 - due[d.key] for d in inbox.all())
    require(late[0] > -EARLY_SECONDS_MAX and late[-1] < LATE_SECONDS_MAX, f"in the topic from {late[0]} to {late[-1]} s after they were due")
    ms = [round(seconds * 1000) for seconds in (late[0], late[-1], statistics.median(late))]
    return f"60 messages, each once, in the topic {ms[0]} to {ms[1]} ms after they were due, median {ms[2]} ms"


# --- order and broadcast ---


class OrderMonitor:
    """Records the queues that the members of one group consume at the same time."""

    def __init__(self) -> None:
        self.inbox, self.lock, self.broken = Inbox(), threading.Lock(), ""
        self.working: dict[int, str] = {}

    def consume(self, d: Delivery) -> bool:
        """Consumes a message, slowly enough to detect two members on one queue. Returns false, as the message does not fail."""
        with self.lock:
            if d.queue in self.working:
                self.broken = f"queue {d.queue} was delivered to {d.member} while {self.working[d.queue]} consumed it"
            self.working[d.queue] = d.member
        time.sleep(0.001)
        with self.lock:
            self.working.pop(d.queue, None)
        return False

    def require_order(self) -> None:
        require(not self.broken, self.broken)
        following: dict[int, int] = {}
        for d in self.inbox.all():
            wanted = following.get(d.queue, 0)
            require(d.queue_offset <= wanted, f"queue {d.queue}: offset {d.queue_offset} arrived before {wanted}")
            following[d.queue] = max(wanted, d.queue_offset + 1)


def one_member(f: Fixture) -> str:
    topic, watch = f.topic(QUEUES), OrderMonitor()
    f.collect(f.group(), topic, watch.inbox, fails=watch.consume, orderly=True)
    keys = f.send_many(topic, "k", 400)
    watch.inbox.await_keys(keys, ARRIVAL_SECONDS)
    time.sleep(SETTLE_SECONDS)
    watch.inbox.require_exactly(keys)
    watch.require_order()
    return "400 messages of 4 queues, each once, in order, one at a time"


def two_members(f: Fixture) -> str:
    topic, group, watch = f.topic(QUEUES), f.group(), OrderMonitor()
    rounds = Rounds(f, topic, QUEUES, watch.inbox)
    f.collect(group, topic, watch.inbox, member="a", fails=watch.consume, orderly=True)
    rounds.await_shares("the only member to get all queues", 4)
    other = f.collect(group, topic, watch.inbox, member="b", fails=watch.consume, orderly=True)

    def shared() -> bool:
        rounds.keys += f.send_many(topic, f"more{len(rounds.keys)}", 2 * QUEUES)
        time.sleep(0.5)
        return any(d.member == "b" for d in watch.inbox.all())

    await_that(TAKEOVER_SECONDS, "the second member to get messages", shared)
    f.end(other)
    rounds.keys += f.send_many(topic, "after", 80)
    watch.inbox.await_keys(rounds.keys, TAKEOVER_SECONDS)
    watch.require_order()
    return f"{len(rounds.keys)} messages, in order and never two members on one queue, {watch.inbox.duplicates()} duplicates"


def broadcast(f: Fixture) -> str:
    topic, group, first, second = f.topic(QUEUES), f.group(), Inbox(), Inbox()
    f.broadcast(group, topic, first)
    f.broadcast(group, topic, second)
    time.sleep(SETTLE_SECONDS)  # a new member starts at the end of each queue, after it has asked for this offset
    keys = f.send_many(topic, "k", 100)
    for inbox in (first, second):
        inbox.await_keys(keys, ARRIVAL_SECONDS)
    time.sleep(SETTLE_SECONDS)
    for inbox in (first, second):
        inbox.require_exactly(keys)
    return "100 messages at each of two members"


def broadcast_restart(f: Fixture) -> str:
    topic, group, instance = f.topic(QUEUES), f.group(), f.instance()
    check_takeover(f, topic, lambda inbox: f.broadcast(group, topic, inbox, instance=instance), 60, 20, SETTLE_SECONDS)
    return "the restarted member continues at its local offsets"


# --- the leader is killed ---


def failover(f: Fixture) -> str:
    topic, group, inbox, restarted = f.topic(QUEUES), f.group(), Inbox(), Inbox()
    consumer = f.collect(group, topic, inbox)
    acknowledged = f.send_many(topic, "before", 100)
    f.kill_leader()
    deadline, i = time.monotonic() + FAILOVER_SECONDS, 0
    while len(acknowledged) < 200:
        require(time.monotonic() < deadline, f"after {FAILOVER_SECONDS} s only {len(acknowledged) - 100} sends were acknowledged")
        i += 1
        try:
            f.send(topic, f"after-{i}")
            acknowledged.append(f"after-{i}")
        except RocketMQException:
            time.sleep(0.2)
    inbox.await_keys(acknowledged, FAILOVER_SECONDS)
    time.sleep(COMMIT_SECONDS)
    f.end(consumer)
    f.collect(group, topic, restarted)
    time.sleep(2 * SETTLE_SECONDS)
    require(not restarted.all(), f"a member that started later got {len(restarted.all())} messages again")
    return f"{len(acknowledged)} acknowledged, all received, {inbox.duplicates()} duplicates, offsets kept"


CASES = {
    "send/new-topic": new_topic,
    "send/async": asynchronous,
    "send/one-way": one_way,
    "send/by-key": by_key,
    "send/content": content,
    "groups/join-leave": join_leave,
    "groups/crash": crash,
    "pull/push": push,
    "pull/wake-up": wake_up,
    "filter/tags": tags,
    "offsets/last": from_last,
    "offsets/restart": restart,
    "retry/growing-delay": growing_delay,
    "retry/dead-letter": dead_letter,
    "delay/levels": levels,
    "order/one-member": one_member,
    "order/two-members": two_members,
    "broadcast/all": broadcast,
    "broadcast/restart": broadcast_restart,
    "failover/concurrent": failover,
}
