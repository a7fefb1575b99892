"""Sends admin requests that the cases need and the client does not support, as frames with a JSON header."""

from __future__ import annotations

import json
import socket
import struct
from typing import Any

UPDATE_AND_CREATE_TOPIC = 17
GET_ROUTEINFO_BY_TOPIC = 105
UPDATE_AND_CREATE_SUBSCRIPTION_GROUP = 200
ANSWER_SECONDS = 10


def call(address: str, code: int, fields: dict[str, str], body: bytes = b"") -> None:
    answer = send_request(address, code, fields, body)
    if answer["code"] != 0:
        raise RuntimeError(f"admin request {code}: {answer['code']} {answer.get('remark')}")


def send_request(address: str, code: int, fields: dict[str, str], body: bytes = b"") -> Any:
    """Returns the header of the reply."""
    host, port = address.rsplit(":", 1)
    header = {"code": code, "language": "PYTHON", "version": 493, "opaque": 1, "flag": 0, "extFields": fields}
    encoded = json.dumps(header).encode("utf-8")
    frame = struct.pack(">I", len(encoded)) + encoded + body
    with socket.create_connection((host, int(port)), ANSWER_SECONDS) as connection:
        connection.sendall(struct.pack(">I", len(frame)) + frame)
        stream = connection.makefile("rb")
        (length,) = struct.unpack(">I", stream.read(4))
        answer = stream.read(length)
    (header_length,) = struct.unpack(">I", answer[:4])
    return json.loads(answer[4 : 4 + (header_length & 0xFFFFFF)])


def create_topic(leader: str, topic: str, queues: int) -> None:
    call(leader, UPDATE_AND_CREATE_TOPIC, {
        "topic": topic, "defaultTopic": "TBW102", "readQueueNums": str(queues), "writeQueueNums": str(queues),
        "perm": "6", "topicFilterType": "SINGLE_TAG", "topicSysFlag": "0", "order": "false",
    })


def has_route(name_server: str, topic: str) -> bool:
    return bool(send_request(name_server, GET_ROUTEINFO_BY_TOPIC, {"topic": topic})["code"] == 0)


def allow_retries(leader: str, group: str, times: int) -> None:
    """Sets the number of retries in the group's configuration, as this client has no setting for it."""
    body = {"groupName": group, "consumeEnable": True, "consumeFromMinEnable": True, "consumeBroadcastEnable": True,
            "retryQueueNums": 1, "retryMaxTimes": times, "brokerId": 0, "whichBrokerWhenConsumeSlowly": 1}
    call(leader, UPDATE_AND_CREATE_SUBSCRIPTION_GROUP, {}, json.dumps(body).encode("utf-8"))
