"""Provides a case with unique names, and with clients that are shut down when the case ends."""

from __future__ import annotations

import itertools
import shlex
import subprocess
import sys
import time
from collections.abc import Callable
from typing import Any

from rocketmq.client import Message, Producer, PushConsumer, RecvMessage, SendStatus  # type: ignore[import-not-found]
from rocketmq.exceptions import ffi_check  # type: ignore[import-not-found]
from rocketmq.ffi import MessageModel, _CConsumeStatus, dll  # type: ignore[import-not-found]

import admin
from inbox import Delivery, Failure, Inbox, require

# The longest wait in seconds for an event that has to happen. A client that misses a change notices it after 30 s.
ARRIVAL_SECONDS = 45
# The seconds to wait for messages that must not arrive.
SETTLE_SECONDS = 2
POLL_SECONDS = 0.02


class Target:
    """The tested group, and the settings that all cases share."""

    def __init__(self, name_servers: str, leader: str, stamp: str, kill: str) -> None:
        self.name_servers = name_servers
        self.leader = leader
        self.stamp = stamp
        self.kill = kill
        self.instances = itertools.count(1)

    def arguments(self, stamp: str) -> list[str]:
        """Returns the arguments of a process that tests the same group."""
        return [self.name_servers, self.leader, stamp, self.kill]


def push_consumer(
    name_servers: str,
    group: str,
    instance: str,
    topic: str,
    listener: Callable[[Any], None],
    tags: str = "*",
    **options: Any,
) -> Any:
    consumer = PushConsumer(group, **options)
    consumer.set_namesrv_addr(name_servers)
    consumer.set_instance_name(instance)
    subscribe(consumer, topic, listener, tags)
    return consumer


def subscribe(consumer: Any, topic: str, listener: Callable[[Any], None], tags: str) -> None:
    """Replaces the client's own subscribe method, which does not support listeners that raise: it lets the exception pass through
    ctypes, which then returns an undefined value to the library, so that the message may count as consumed."""

    def on_message(_: object, handle: object) -> Any:
        try:
            listener(RecvMessage(handle))
        except RuntimeError:
            return _CConsumeStatus.RECONSUME_LATER.value
        return _CConsumeStatus.CONSUME_SUCCESS.value

    ffi_check(dll.Subscribe(consumer._handle, topic.encode(), tags.encode()))
    consumer._register_callback(on_message)


class Fixture:
    def __init__(self, target: Target, id: str) -> None:
        self.target = target
        self.name = id.replace("/", "-") + "-" + target.stamp
        self.topics = itertools.count(1)
        self.groups = itertools.count(1)
        self.open: list[Any] = []
        self.producer: Any = None

    def __enter__(self) -> Fixture:
        return self

    def __exit__(self, *_: object) -> None:
        """Shuts the clients down, the newest first."""
        while self.open:
            self.open.pop().shutdown()

    # --- names ---

    def group(self) -> str:
        return f"g-{self.name}-{next(self.groups)}"

    def new_topic(self) -> str:
        """Returns the name of a topic that does not exist yet."""
        return f"t-{self.name}-{next(self.topics)}"

    def topic(self, queues: int) -> str:
        topic = self.new_topic()
        admin.create_topic(self.target.leader, topic, queues)
        # All name servers need the route: a client asks any of them, and only repeats the request after 30 s.
        for name_server in self.target.name_servers.split(";"):
            await_that(ARRIVAL_SECONDS, f"a route of {topic} at {name_server}", lambda: admin.has_route(name_server, topic))
        return topic

    def instance(self) -> str:
        """Returns a new instance name. Clients with the same instance name in a process would share their connections."""
        return f"suite-{self.target.stamp}-{next(self.target.instances)}"

    # --- sending ---

    def sender(self) -> Any:
        if self.producer is None:
            self.producer = Producer("p-" + self.name)
            self.producer.set_namesrv_addr(self.target.name_servers)
            self.producer.start()
            self.open.append(self.producer)
        return self.producer

    @staticmethod
    def message(
        topic: str,
        key: str,
        body: str | None = None,
        tag: str = "Tag",
        number: str | None = None,
        level: int | None = None,
    ) -> Any:
        message = Message(topic)
        message.set_keys(key)
        message.set_tags(tag)
        message.set_body(body or key)
        if number is not None:
            message.set_property("number", number)
        if level is not None:
            message.set_delay_time_level(level)
        return message

    def send(self, topic: str, key: str, **fields: Any) -> Any:
        return self.sent(self.sender().send_sync(self.message(topic, key, **fields)))

    def send_by(self, shard: int, topic: str, key: str) -> Any:
        """Sends to the queue that a number selects."""
        return self.sent(self.sender().send_orderly(self.message(topic, key), shard))

    @staticmethod
    def sent(result: Any) -> Any:
        require(result.status == SendStatus.OK, f"a send ended with {result.status}")
        return result

    def send_many(self, topic: str, prefix: str, count: int) -> list[str]:
        """Sends messages with the keys PREFIX-0, PREFIX-1 and so on to all queues in turn."""
        keys = [f"{prefix}-{i}" for i in range(count)]
        for i, key in enumerate(keys):
            self.send_by(i, topic, key)
        return keys

    # --- consuming ---

    def collect(
        self,
        group: str,
        topic: str,
        inbox: Inbox,
        tags: str = "*",
        member: str = "",
        fails: Callable[[Delivery], bool] = lambda delivery: False,
        instance: str | None = None,
        **options: Any,
    ) -> Any:
        """Starts a push consumer that adds all messages to the inbox, and fails those that `fails` selects."""
        consumer = push_consumer(self.target.name_servers, group, instance or self.instance(), topic,
                                 inbox.listener(member, fails), tags, **options)
        consumer.start()
        self.open.append(consumer)
        return consumer

    def broadcast(self, group: str, topic: str, inbox: Inbox, **options: Any) -> Any:
        return self.collect(group, topic, inbox, message_model=MessageModel.BROADCASTING, **options)

    def end(self, consumer: Any) -> None:
        self.open.remove(consumer)
        consumer.shutdown()

    def create_retry_topic(self, group: str) -> None:
        """Creates the group's retry topic before a test starts its consumers, by consuming a message in another topic. A client
        that does not find the retry topic at its start only looks again after 30 s."""
        topic, inbox = self.topic(1), Inbox()
        consumer = self.collect(group, topic, inbox)
        inbox.await_keys(self.send_many(topic, "introduction", 1), ARRIVAL_SECONDS)
        self.end(consumer)

    def member(self, group: str, topic: str) -> subprocess.Popen[str]:
        """Starts a member in its own process. The caller has to kill it."""
        from member import STARTED  # imported here, as it imports this module

        command = [sys.executable, sys.argv[0], "member", self.target.name_servers, group, topic]
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        for line in process.stdout or ():
            if line.strip() == STARTED:
                return process
        raise Failure(f"the member's process ended while starting, with code {process.wait()}")

    def kill_leader(self) -> None:
        require(self.target.kill != "-", "no command to kill the leader with")
        killed = subprocess.run(shlex.split(self.target.kill), check=True, capture_output=True, text=True)
        print(killed.stdout.strip(), flush=True)


def await_that(seconds: float, what: str, condition: Callable[[], bool]) -> int:
    """Polls a condition until it is true. Returns the time that it took, in milliseconds."""
    start = time.monotonic()
    while not condition():
        require(time.monotonic() - start < seconds, f"waited {seconds} s in vain for {what}")
        time.sleep(POLL_SECONDS)
    return int((time.monotonic() - start) * 1000)
