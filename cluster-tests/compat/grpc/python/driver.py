"""The driver of the Python client. cluster-tests/compat/grpc/README.md describes its requests."""

from __future__ import annotations

import itertools
import json
import os
import sys
import threading
import time
from collections import Counter
from importlib import import_module
from typing import Any

# The client has no type annotations, and is installed only where the driver runs.
rocketmq: Any = import_module("rocketmq")
protocol: Any = import_module("rocketmq.grpc_protocol")

BATCH_SIZE = 16

Fields = dict[str, Any]

clients: dict[str, Any] = {}
received: dict[int, Any] = {}
deliveries: Counter[str] = Counter()
receipts = itertools.count(1)
output_lock = threading.Lock()


def print_line(line: Fields) -> None:
    with output_lock:
        print(json.dumps(line), flush=True)


def describe(message: Any) -> Fields:
    return {
        "messageId": message.message_id,
        "topic": message.topic,
        "body": message.body.decode(errors="replace"),
        "tag": message.tag,
        "keys": list(message.keys),
        "properties": message.properties,
        "messageGroup": message.message_group,
        "liteTopic": message.lite_topic,
        "priority": message.priority,
        "attempt": message.delivery_attempt,
    }


class Callbacks(rocketmq.MessageListener, rocketmq.TransactionChecker):  # type: ignore[misc]
    """The listener of a push consumer, or the transaction checker of a producer."""

    def __init__(self, client: str) -> None:
        self.client = client

    def consume(self, message: Any) -> Any:
        print_line({"client": self.client, "message": describe(message)})
        time.sleep(int(message.properties.get("workSeconds", 0)))
        deliveries[message.message_id] += 1
        fails = deliveries[message.message_id] <= int(message.properties.get("failures", 0))
        return rocketmq.ConsumeResult.FAILURE if fails else rocketmq.ConsumeResult.SUCCESS

    def check(self, message: Any) -> Any:
        print_line({"client": self.client, "message": describe(message)})
        name = message.properties.get("resolution", "transaction_resolution_unspecified")
        return rocketmq.TransactionResolution.Value(name.upper())


def create(request: Fields) -> Any:
    access = request["access"]
    credentials = rocketmq.Credentials(access.get("user"), access.get("secret"))
    configuration = rocketmq.ClientConfiguration(access["endpoints"], credentials)
    tls = "user" in access
    callbacks = Callbacks(request["client"])
    if request["op"] == "producer":
        return rocketmq.Producer(configuration, [request["topic"]], callbacks, tls_enable=tls)
    if request["op"] == "liteSimple":
        return rocketmq.LiteSimpleConsumer(request["topic"], configuration, request["group"], tls_enable=tls)
    if request["op"] == "litePush":
        return rocketmq.LitePushConsumer(
            configuration, request["group"], request["topic"], callbacks, tls_enable=tls
        )
    filter_type = protocol.FilterType.SQL if request["sql"] else protocol.FilterType.TAG
    subscriptions = {request["topic"]: rocketmq.FilterExpression(request["filter"], filter_type)}
    if request["op"] == "simple":
        return rocketmq.SimpleConsumer(configuration, request["group"], subscriptions, tls_enable=tls)
    return rocketmq.PushConsumer(configuration, request["group"], callbacks, subscriptions, tls_enable=tls)


def build(request: Fields) -> Any:
    message = rocketmq.Message()
    message.topic = request["topic"]
    message.body = request["body"].encode()
    for key in request["keys"]:
        message.keys = key  # The setter adds a key.
    for name, value in request["properties"].items():
        message.add_property(name, value)
    if "tag" in request:
        message.tag = request["tag"]
    if "messageGroup" in request:
        message.message_group = request["messageGroup"]
    if "deliverAt" in request:
        message.delivery_timestamp = request["deliverAt"]
    if "priority" in request:
        message.priority = request["priority"]
    if "liteTopic" in request:
        message.lite_topic = request["liteTopic"]
    return message


def send(producer: Any, request: Fields) -> Any:
    if "transaction" not in request:
        return producer.send(build(request))
    transaction = producer.begin_transaction()
    receipt = producer.send(build(request), transaction)
    time.sleep(request.get("holdSeconds", 0))
    if request["transaction"] == "commit":
        transaction.commit()
    elif request["transaction"] == "rollback":
        transaction.rollback()
    return receipt


def keep(message: Any) -> Fields:
    receipt = next(receipts)
    received[receipt] = message
    return describe(message) | {"receipt": receipt}


def serve(request: Fields) -> Fields:
    client: Any = clients.get(request["client"])
    match request["op"]:
        case "producer" | "simple" | "push" | "liteSimple" | "litePush":
            client = clients[request["client"]] = create(request)
            client.startup()
        case "subscribe":
            client.subscribe_lite(request["liteTopic"])
        case "subscribeFrom":
            return {"unsupported": "The client has no offset options."}
        case "unsubscribe":
            client.unsubscribe_lite(request["liteTopic"])
        case "send":
            receipt = send(client, request)
            return {"messageId": receipt.message_id, "recallHandle": receipt.recall_handle}
        case "recall":
            client.recall_message(request["topic"], request["recallHandle"])
        case "receive":
            return {"messages": [keep(message) for message in client.receive(BATCH_SIZE, request["invisibleSeconds"])]}
        case "ack":
            client.ack(received.pop(request["receipt"]))
        case "changeInvisible":
            client.change_invisible_duration(received[request["receipt"]], request["invisibleSeconds"])
        case "close":
            client.shutdown()
        case unknown:
            raise ValueError(f"unknown operation {unknown}")
    return {}


def answer(request: Fields) -> None:
    try:
        result = serve(request)
    except Exception as error:
        result = {"error": f"{type(error).__name__}: {error}"}
    print_line(result | {"id": request["id"]})


def main() -> None:
    for line in sys.stdin:
        threading.Thread(target=answer, args=[json.loads(line)]).start()
    os._exit(0)  # The client's threads would keep the process alive.


if __name__ == "__main__":
    main()
