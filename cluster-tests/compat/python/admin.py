"""Sends admin requests that the cases need and the client does not support."""

from __future__ import annotations

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "scripts"))
from lib.remoting import GET_ROUTE, PUT_GROUP, SUCCESS, Request, call_once, put_topic

ANSWER_SECONDS = 10


def call(address: str, request: Request) -> None:
    answer = call_once(address, request, ANSWER_SECONDS)
    if answer.code != SUCCESS:
        raise RuntimeError(f"admin request {request.code}: {answer.code} {answer.remark}")


def create_topic(leader: str, topic: str, queues: int) -> None:
    call(leader, put_topic(topic, queues))


def has_route(name_server: str, topic: str) -> bool:
    return call_once(name_server, Request(GET_ROUTE, topic=topic), ANSWER_SECONDS).code == SUCCESS


def allow_retries(leader: str, group: str, times: int) -> None:
    """Sets the number of retries in the group's configuration, as this client has no setting for it."""
    body = {"groupName": group, "consumeEnable": True, "consumeFromMinEnable": True, "consumeBroadcastEnable": True,
            "retryQueueNums": 1, "retryMaxTimes": times, "brokerId": 0, "whichBrokerWhenConsumeSlowly": 1}
    call(leader, Request(PUT_GROUP, body))
