"""Prepares and inspects a broker over the remoting protocol, so that the tests depend on no gRPC client for that."""

from __future__ import annotations

import asyncio
import json
import struct
import time
import zlib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

SEND_MESSAGE = 10
PULL_MESSAGE = 11
UPDATE_AND_CREATE_TOPIC = 17
GET_ROUTEINFO_BY_TOPIC = 105
UPDATE_AND_CREATE_SUBSCRIPTION_GROUP = 200

SUCCESS = 0
TOPIC_NOT_EXIST = 17
PULL_NOT_FOUND = 19

PULL_HAS_SUBSCRIPTION = 4
COMPRESSED_WITH_ZLIB = 0x301
# The length of the body is at this offset of a record whose two hosts have IPv4 addresses.
BODY_LENGTH_OFFSET = 84
QUEUES = 4
ANSWER_SECONDS = 20


class Refusal(Exception):
    """A broker has answered a request with an error."""


@dataclass
class Answer:
    code: int
    fields: dict[str, str]
    body: bytes


@dataclass
class Remoting:
    """The port of a broker or a name server on this machine."""

    port: int

    async def call(self, code: int, fields: Mapping[str, object], body: bytes = b"", accept: tuple[int, ...] = ()) -> Answer:
        texts = {name: str(value) for name, value in fields.items()}
        header = json.dumps({"code": code, "language": "PYTHON", "version": 493, "opaque": 1, "flag": 0, "extFields": texts}).encode()
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port)
        try:
            writer.write(struct.pack(">II", 4 + len(header) + len(body), len(header)) + header + body)
            length, header_length = struct.unpack(">II", await asyncio.wait_for(reader.readexactly(8), ANSWER_SECONDS))
            frame = await reader.readexactly(length - 4)
        finally:
            writer.close()
        answer = json.loads(frame[:header_length])
        if answer["code"] not in (SUCCESS, *accept):
            raise Refusal(f"remoting request {code} got code {answer['code']}: {answer.get('remark')}")
        return Answer(answer["code"], answer.get("extFields", {}), frame[header_length:])

    async def create_topic(self, topic: str, message_type: str) -> None:
        await self.call(UPDATE_AND_CREATE_TOPIC, {
            "topic": topic, "defaultTopic": "TBW102", "readQueueNums": QUEUES, "writeQueueNums": QUEUES, "perm": 6,
            "topicFilterType": "SINGLE_TAG", "topicSysFlag": 0, "order": "false", "attributes": f"+message.type={message_type}",
        })

    async def has_route(self, topic: str) -> bool:
        return (await self.call(GET_ROUTEINFO_BY_TOPIC, {"topic": topic}, accept=(TOPIC_NOT_EXIST,))).code == SUCCESS

    async def create_group(
        self, group: str, orderly: bool = False, max_retries: int = 16, attributes: Mapping[str, str] = {}
    ) -> None:
        config = {"groupName": group, "consumeMessageOrderly": orderly, "retryMaxTimes": max_retries}
        config["attributes"] = {f"+{name}": value for name, value in attributes.items()}
        await self.call(UPDATE_AND_CREATE_SUBSCRIPTION_GROUP, {}, json.dumps(config).encode())

    async def send_compressed(self, topic: str, body: str) -> None:
        """Sends a message as the remoting clients do if its body has more than 4 KiB."""
        await self.call(SEND_MESSAGE, {
            "producerGroup": "remoting", "topic": topic, "defaultTopic": "TBW102", "defaultTopicQueueNums": QUEUES, "queueId": 0,
            "sysFlag": COMPRESSED_WITH_ZLIB, "bornTimestamp": time.time_ns() // 1_000_000, "flag": 0, "reconsumeTimes": 0,
            "properties": f"UNIQ_KEY\x01{time.time_ns():032X}\x02",
        }, zlib.compress(body.encode()))

    async def stored_bodies(self, topic: str, queues: int = QUEUES) -> list[str]:
        """Returns the bodies of all messages of a topic, and none if the topic does not exist."""
        bodies: list[str] = []
        for queue in range(queues):
            offset = 0
            while (answer := await self.pull(topic, queue, offset)).code == SUCCESS:
                bodies.extend(record_bodies(answer.body))
                offset = int(answer.fields["nextBeginOffset"])
        return bodies

    async def pull(self, topic: str, queue: int, offset: int) -> Answer:
        return await self.call(PULL_MESSAGE, {
            "consumerGroup": "inspector", "topic": topic, "queueId": queue, "queueOffset": offset, "maxMsgNums": 32,
            "sysFlag": PULL_HAS_SUBSCRIPTION, "commitOffset": 0, "suspendTimeoutMillis": 0, "subscription": "*", "subVersion": 0,
            "expressionType": "TAG",
        }, accept=(PULL_NOT_FOUND, TOPIC_NOT_EXIST))


def record_bodies(records: bytes) -> Iterator[str]:
    start = 0
    while start < len(records):
        (size,) = struct.unpack_from(">I", records, start)
        (length,) = struct.unpack_from(">I", records, start + BODY_LENGTH_OFFSET)
        body = start + BODY_LENGTH_OFFSET + 4
        yield records[body : body + length].decode()
        start += size
