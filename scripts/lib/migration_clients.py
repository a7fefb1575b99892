"""Producers and consumers that speak the remoting protocol, so that a seed decides each of their steps."""

from __future__ import annotations

import json
import socket
import struct
import time
from collections.abc import Iterator
from dataclasses import dataclass

SEND = 10
PULL = 11
COMMIT_OFFSET = 15
PUT_TOPIC = 17
HEARTBEAT = 34
SEND_BACK = 36
END_TRANSACTION = 37
CLUSTER_INFO = 106
PUT_GROUP = 200
RECALL = 370
SET_REQUEST_MODE = 401
REQUEST_MODES = 402
POP = 200050
ACK = 200051
# A pull or pop without messages has one of these codes.
NO_MESSAGES = (17, 19, 20, 21, 210)
PREPARED = 4
COMMITTED = 8
ROLLED_BACK = 12


def now_ms() -> int:
    return time.time_ns() // 1_000_000


@dataclass
class Answer:
    fields: dict[str, str]
    body: bytes


@dataclass
class Message:
    queue: int
    offset: int
    position: int
    attempts: int
    body: str
    properties: dict[str, str]


def messages_in(records: bytes) -> Iterator[Message]:
    """Decodes records with IPv4 hosts and short topic names."""
    while records:
        size, queue, offset, position, attempts, length = struct.unpack_from("!i8xi4xqq36xi8xi", records)
        topic_at = 88 + length
        pairs = records[topic_at + records[topic_at] + 3:size].decode().split("\2")
        properties = dict(pair.split("\1", 1) for pair in pairs if pair)
        yield Message(queue, offset, position, attempts, records[88:topic_at].decode(), properties)
        records = records[size:]


class Server:
    """A connection to a broker or name server on this machine."""

    def __init__(self, name: str, port: int) -> None:
        self.name = name
        self.stream = socket.create_connection(("127.0.0.1", port), 60).makefile("rwb")
        self.offsets: dict[tuple[str, str, int], int] = {}

    def call(self, code: int, body: bytes = b"", /, **values: object) -> Answer:
        fields = {name: str(value) for name, value in values.items()}
        header = json.dumps({"code": code, "language": "JAVA", "version": 493, "extFields": fields}).encode()
        self.stream.write(struct.pack("!2I", 4 + len(header) + len(body), len(header)) + header + body)
        self.stream.flush()
        while prefix := self.stream.read(8):
            frame_bytes, header_bytes = struct.unpack("!2I", prefix)
            answer = json.loads(self.stream.read(header_bytes))
            content = self.stream.read(frame_bytes - header_bytes - 4)
            if not answer["flag"] & 1:
                continue
            if answer["code"] != 0 and not (code in (PULL, POP) and answer["code"] in NO_MESSAGES):
                raise RuntimeError(f"{self.name} refuses request {code} {fields}: {answer}")
            return Answer(answer.get("extFields") or {}, content)
        raise ConnectionError(f"{self.name} has closed the connection")

    def put(self, code: int, **body: object) -> None:
        self.call(code, json.dumps(body).encode())

    def put_topic(self, topic: str, read: int, write: int, permission: int = 6) -> None:
        self.call(PUT_TOPIC, topic=topic, defaultTopic="TBW102", readQueueNums=read, writeQueueNums=write,
                  perm=permission, topicFilterType="SINGLE_TAG", order="false")

    def send(self, topic: str, queue: int, body: str, properties: dict[str, object]) -> dict[str, str]:
        text = "".join(f"{name}\1{value}\2" for name, value in properties.items())
        return self.call(SEND, body.encode(), producerGroup="shop", topic=topic, defaultTopic="TBW102",
                         defaultTopicQueueNums=1, queueId=queue, bornTimestamp=now_ms(), flag=0,
                         sysFlag=PREPARED if "TRAN_MSG" in properties else 0, properties=text).fields

    def end_transaction(self, topic: str, sent: dict[str, str], decision: int) -> None:
        self.call(END_TRANSACTION, topic=topic, producerGroup="shop", commitOrRollback=decision,
                  tranStateTableOffset=sent["queueOffset"], commitLogOffset=int(sent["msgId"][-16:], 16),
                  fromTransactionCheck="true", msgId=sent["msgId"])

    def subscribe(self, group: str, topic: str) -> None:
        consumer = {"groupName": group, "consumeType": "CONSUME_PASSIVELY", "messageModel": "CLUSTERING",
                    "consumeFromWhere": "CONSUME_FROM_LAST_OFFSET",
                    "subscriptionDataSet": [{"topic": topic, "subString": "*"}]}
        self.put(HEARTBEAT, clientID="member", consumerDataSet=[consumer])

    def commit(self, group: str, topic: str, queue: int, offset: int) -> None:
        self.call(COMMIT_OFFSET, consumerGroup=group, topic=topic, queueId=queue, commitOffset=offset)
        self.offsets[group, topic, queue] = offset

    def pull(self, group: str, topic: str, queue: int) -> Iterator[Message]:
        """Yields the next messages of a queue, and commits them when all are processed."""
        answer = self.call(PULL, consumerGroup=group, topic=topic, queueId=queue, maxMsgNums=32, sysFlag=4,
                           queueOffset=self.offsets.get((group, topic, queue), 0), commitOffset=0,
                           suspendTimeoutMillis=0, subscription="*", subVersion=0, expressionType="TAG")
        yield from messages_in(answer.body)
        if answer.body:
            self.commit(group, topic, queue, int(answer.fields["nextBeginOffset"]))

    def send_back(self, group: str, topic: str, message: Message, level: int) -> None:
        """The level -1 makes a dead letter."""
        self.call(SEND_BACK, group=group, offset=message.position, delayLevel=level, maxReconsumeTimes=16,
                  originTopic=topic, originMsgId=message.properties["UNIQ_KEY"])

    def pop(self, group: str, topic: str, invisible_ms: int, acknowledges: bool) -> list[Message]:
        # With one message for each pop, the answer's fields are those of its receipt.
        answer = self.call(POP, consumerGroup=group, topic=topic, queueId=-1, invisibleTime=invisible_ms,
                           maxMsgNums=1 if acknowledges else 8, pollTime=0, bornTime=now_ms(), initMode=0,
                           expType="TAG", exp="*", order="false")
        messages = list(messages_in(answer.body))
        for message in messages if acknowledges else []:
            if not (receipt := message.properties.get("POP_CK")):
                retry, queue, start = answer.fields["startOffsetInfo"].split()
                times = " ".join(answer.fields[name] for name in ("popTime", "invisibleTime", "reviveQid"))
                receipt = f"{start} {times} {retry} {self.name} {queue} {message.offset}"
            source = [topic, f"%RETRY%{group}_{topic}", f"%RETRY%{group}+{topic}"][int(receipt.split()[4])]
            self.call(ACK, consumerGroup=group, topic=source, queueId=message.queue, offset=message.offset,
                      extraInfo=receipt)
        return messages
