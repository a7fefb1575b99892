"""The driver of the C++ remoting client, which the Python package `rocketmq` wraps."""

from importlib import import_module
from typing import Any

from deployed.drivers.python.protocol import Driver, Json

# The package has no type annotations, and is installed only where the driver runs.
rocketmq: Any = import_module("rocketmq.client")

LISTENER_THREADS = 16
CONSUME_SUCCESS = 0
RECONSUME_LATER = 1


class CppDriver(Driver):
    def connect(self, client: Any) -> Any:
        client.set_namesrv_addr(self.settings["address"])
        client.set_session_credentials(self.user, self.secret, "ALIYUN")
        client.start()
        return client

    def start_producer(self) -> Any:
        self.producer = self.connect(rocketmq.Producer(self.settings["group"]))
        return self.producer

    def start_consumer(self) -> Any:
        consumer = rocketmq.PushConsumer(self.settings["group"], orderly=self.settings["orderly"])
        consumer.set_instance_name(self.settings["instance"])
        consumer.set_thread_count(LISTENER_THREADS)
        # The package's own `subscribe` returns an undefined value to the library when a listener fails.
        for topic, tags in self.settings["filters"].items():
            rocketmq.ffi_check(rocketmq.dll.Subscribe(consumer._handle, topic.encode(), tags.encode()))
        consumer._register_callback(self.consume)
        return self.connect(consumer)

    def consume(self, _consumer: object, handle: object) -> int:
        return CONSUME_SUCCESS if self.ask("delivery", rocketmq.RecvMessage(handle).body) else RECONSUME_LATER

    def send(self, request: Json) -> None:
        message = rocketmq.Message(request["topic"])
        message.set_tags(request["tag"])
        message.set_keys(request["name"])
        message.set_body(request["name"])
        if "delayLevel" in request:
            message.set_delay_time_level(request["delayLevel"])
        if "messageGroup" in request:
            # The client's own retries would go to other queues.
            result = self.producer.send_orderly(message, request["shard"], retry_times=0)
        else:
            result = self.producer.send_sync(message)
        if result.status != rocketmq.SendStatus.OK:
            raise OSError(result.status.name)


if __name__ == "__main__":
    CppDriver().run()
