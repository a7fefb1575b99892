"""Prepares and inspects a broker over the remoting protocol, so that the tests depend on no gRPC client for that."""

from __future__ import annotations

import asyncio
import time
import zlib
from collections.abc import Mapping
from dataclasses import dataclass

from lib import remoting
from lib.remoting import SUCCESS, Frame, Request

TOPIC_NOT_EXIST = 17
PULL_NOT_FOUND = 19
NO_MESSAGES = (TOPIC_NOT_EXIST, PULL_NOT_FOUND)

COMPRESSED_WITH_ZLIB = 0x301
QUEUES = 4
ANSWER_SECONDS = 20


class Refusal(Exception):
    """A broker has answered a request with an error."""


@dataclass
class Remoting:
    """The port of a broker or a name server on this machine."""

    port: int

    async def call(self, request: Request, accept: tuple[int, ...] = ()) -> Frame:
        answer = await asyncio.to_thread(remoting.call_once, f"127.0.0.1:{self.port}", request, ANSWER_SECONDS)
        if answer.code not in (SUCCESS, *accept):
            raise Refusal(f"remoting request {request.code} got code {answer.code}: {answer.remark}")
        return answer

    async def create_topic(self, topic: str, message_type: str) -> None:
        await self.call(remoting.put_topic(topic, QUEUES).with_fields(attributes=f"+message.type={message_type}"))

    async def has_route(self, topic: str) -> bool:
        return (await self.call(Request(remoting.GET_ROUTE, topic=topic), accept=(TOPIC_NOT_EXIST,))).code == SUCCESS

    async def create_group(
        self, group: str, orderly: bool = False, max_retries: int = 16, attributes: Mapping[str, str] = {}
    ) -> None:
        config = {"groupName": group, "consumeMessageOrderly": orderly, "retryMaxTimes": max_retries}
        config["attributes"] = {f"+{name}": value for name, value in attributes.items()}
        await self.call(Request(remoting.PUT_GROUP, config))

    async def send_compressed(self, topic: str, body: str) -> None:
        """Sends a message as the remoting clients do if its body has more than 4 KiB."""
        request = remoting.send(topic, 0, zlib.compress(body.encode()), {"UNIQ_KEY": f"{time.time_ns():032X}"})
        await self.call(request.with_fields(sysFlag=COMPRESSED_WITH_ZLIB))

    async def stored_bodies(self, topic: str, queues: int = QUEUES) -> list[str]:
        """Returns the bodies of all messages of a topic, and none if the topic does not exist."""
        bodies: list[str] = []
        for queue in range(queues):
            offset = 0
            while (answer := await self.call(remoting.pull("inspector", topic, queue, offset), NO_MESSAGES)).code == SUCCESS:
                bodies.extend(message.body for message in remoting.messages_in(answer.body))
                offset = int(answer.fields["nextBeginOffset"])
        return bodies
