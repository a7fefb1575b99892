"""A consumer of scripts/check/deployments, which describes the arguments and the output."""

import signal
import sys
import threading
import time
from importlib import import_module
from typing import Any

# The client has no type annotations.
rocketmq: Any = import_module("rocketmq")


def report(event: str, body: str = "") -> None:
    """Prints a line with a single write, so that the lines of several threads do not mix."""
    sys.stdout.write(f"{event} {time.time_ns() // 1_000_000} {body}\n")


def main(endpoints: str, group: str, expression: str, topics: str) -> None:
    class Listener(rocketmq.MessageListener):  # type: ignore[misc]
        def consume(self, message: Any) -> Any:
            body = message.body.decode()
            report("got", body)
            fails = group.endswith("-canary") and body.endswith("7")
            return rocketmq.ConsumeResult.FAILURE if fails else rocketmq.ConsumeResult.SUCCESS

    stopped = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopped.set())
    configuration = rocketmq.ClientConfiguration(endpoints, rocketmq.Credentials())
    subscriptions = {topic: rocketmq.FilterExpression(expression) for topic in topics.split(",")}
    consumer = rocketmq.PushConsumer(configuration, group, Listener(), subscriptions)
    consumer.startup()
    report("started")
    stopped.wait()
    consumer.shutdown()


if __name__ == "__main__":
    main(*sys.argv[1:])
