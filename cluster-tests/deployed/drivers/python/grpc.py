"""The driver of Python's gRPC client."""

import os
from importlib import import_module
from typing import Any

from deployed.drivers.python.protocol import Driver, Json

# The client has no type annotations, and is installed only where the driver runs.
rocketmq: Any = import_module("rocketmq")


class Callbacks(rocketmq.MessageListener, rocketmq.TransactionChecker):  # type: ignore[misc]
    """The listener of a push consumer, or the transaction checker of a producer."""

    def __init__(self, driver: Driver) -> None:
        self.driver = driver

    def consume(self, message: Any) -> Any:
        results = rocketmq.ConsumeResult
        return results.SUCCESS if self.driver.ask("delivery", message.body) else results.FAILURE

    def check(self, message: Any) -> Any:
        results = rocketmq.TransactionResolution
        return results.COMMIT if self.driver.ask("check", message.body) else results.ROLLBACK


class GrpcDriver(Driver):
    def configuration(self) -> Any:
        login = rocketmq.Credentials(self.user, self.secret)
        return rocketmq.ClientConfiguration(self.settings["address"], login)

    def start_producer(self) -> Any:
        topics = self.settings["topics"]
        self.producer = rocketmq.Producer(self.configuration(), topics, Callbacks(self), tls_enable=True)
        self.producer.startup()
        return self.producer

    def start_consumer(self) -> Any:
        filters = {topic: rocketmq.FilterExpression(tags) for topic, tags in self.settings["filters"].items()}
        consumer = rocketmq.PushConsumer(
            self.configuration(), self.settings["group"], Callbacks(self), filters, tls_enable=True
        )
        consumer.startup()
        return consumer

    def send(self, request: Json) -> None:
        message = rocketmq.Message()
        message.topic = request["topic"]
        message.tag = request["tag"]
        message.keys = request["name"]
        message.body = request["name"].encode()
        if "messageGroup" in request:
            message.message_group = request["messageGroup"]
        if "deliverAtMs" in request:
            message.delivery_timestamp = request["deliverAtMs"] // 1000
        if "transaction" not in request:
            self.producer.send(message)
            return
        transaction = self.producer.begin_transaction()
        self.producer.send(message, transaction)
        if request["transaction"] == "commit":
            transaction.commit()
        elif request["transaction"] == "rollback":
            transaction.rollback()


if __name__ == "__main__":
    os.environ["GRPC_DEFAULT_SSL_ROOTS_FILE_PATH"] = os.environ["RAFTMQ_CLIENT_CA_FILE"]
    GrpcDriver().run()
