"""Starts the driver of a client, and offers its producers and consumers as objects. cluster-tests/compat/grpc/README.md has the protocol."""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import time
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

REPOSITORY = Path(__file__).resolve().parents[4]
BUILD = REPOSITORY / "target/grpc-compat"
# Several JVMs share few processors, so they use the simple compiler and collector.
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]

TITLES = {"java": "Java 5.2.2", "go": "Go 5.1.4", "python": "Python 5.1.2", "node": "Node.js 1.0.8", "rust": "Rust 5.0.0"}
# The faults also hit a Go client whose TLS is switched off, as only that can use a list of addresses.
FAULT_TITLES = TITLES | {"go-plain": "Go 5.1.4 without TLS"}

# A call fails after this time, which is longer than any timeout of the clients.
CALL_SECONDS = 60
# A driver starts this many clients at once, because many more would exceed the clients' timeouts on a small machine.
CONCURRENT_STARTS = 2
LONGEST_LINE_BYTES = 32 << 20
CRASH = "the application has crashed"

Fields = dict[str, Any]


class ClientError(Exception):
    """A call of the client has failed, as its application would see."""


class NoAnswer(Exception):
    """A call of the client hangs, or has crashed its application."""


class Unsupported(Exception):
    """The client lacks a feature."""


@dataclass
class Delivery:
    """A message as it has reached the application; `time` is in Unix seconds."""

    time: float
    message_id: str
    topic: str
    body: str
    tag: str
    keys: list[str]
    properties: dict[str, str]
    message_group: str
    attempt: int
    receipt: int | None
    lite_topic: str
    priority: int | None

    @staticmethod
    def parse(message: Fields) -> Delivery:
        return Delivery(
            time.time(), message["messageId"], message["topic"], message["body"], message.get("tag") or "", message["keys"] or [],
            message["properties"] or {}, message.get("messageGroup") or "", message.get("attempt") or 0, message.get("receipt"),
            message.get("liteTopic") or "", message.get("priority"),
        )


@dataclass
class Client:
    """A producer or consumer. `deliveries` has the messages that its receives, its listener or its transaction checker got."""

    driver: Driver
    name: str
    topic: str
    deliveries: list[Delivery] = field(default_factory=list)

    async def call(self, op: str, **fields: object) -> Fields:
        return await self.driver.call({"op": op, "client": self.name, "topic": self.topic, **fields})

    async def send(self, body: str, **fields: object) -> Fields:
        return await self.call("send", **{"body": body, "keys": [], "properties": {}, **fields})

    async def receive(self, invisible_seconds: int) -> list[Delivery]:
        answer = await self.call("receive", invisibleSeconds=invisible_seconds)
        batch = [Delivery.parse(message) for message in answer["messages"]]
        self.deliveries.extend(batch)
        return batch

    async def ack(self, delivery: Delivery) -> None:
        await self.call("ack", receipt=delivery.receipt)

    async def change_invisible(self, delivery: Delivery, seconds: int) -> None:
        await self.call("changeInvisible", receipt=delivery.receipt, invisibleSeconds=seconds)

    async def subscribe(self, *children: str) -> None:
        for child in children:
            await self.call("subscribe", liteTopic=child)

    def bodies(self) -> list[str]:
        return [delivery.body for delivery in self.deliveries]


class Driver:
    def __init__(self, language: str, process: asyncio.subprocess.Process, home: Path) -> None:
        self.language = language
        self.process = process
        self.home = home
        self.numbers = itertools.count(1)
        self.calls: dict[int, asyncio.Future[Fields]] = {}
        self.clients: dict[str, Client] = {}
        self.starts = asyncio.Semaphore(CONCURRENT_STARTS)
        self.reader = asyncio.create_task(self.read_lines())

    async def start(
        self, kind: str, access: Mapping[str, str], topic: str, group: str = "", expression: str = "*", sql: bool = False
    ) -> Client:
        """Starts a client of the kind `producer`, `simple`, `push`, `liteSimple` or `litePush`."""
        name = f"{kind}-{next(self.numbers)}"
        client = self.clients[name] = Client(self, name, topic)
        async with self.starts:
            await client.call(kind, access=access, group=group, filter=expression, sql=sql)
        return client

    async def call(self, request: Fields) -> Fields:
        assert self.process.stdin
        if self.reader.done():
            raise NoAnswer(CRASH)
        number = next(self.numbers)
        self.calls[number] = asyncio.get_running_loop().create_future()
        self.process.stdin.write(json.dumps(request | {"id": number}).encode() + b"\n")
        try:
            async with asyncio.timeout(CALL_SECONDS):
                answer = await self.calls[number]
        except TimeoutError:
            raise NoAnswer(f"{request['op']}: the call has not returned after {CALL_SECONDS} s") from None
        finally:
            del self.calls[number]
        if "unsupported" in answer:
            raise Unsupported(answer["unsupported"])
        if "error" in answer:
            raise ClientError(f"{request['op']}: {' '.join(answer['error'].split())}")
        return answer

    async def read_lines(self) -> None:
        assert self.process.stdout
        async for text in self.process.stdout:
            # Some clients write their log to the standard output.
            line = json.loads(text) if text.startswith(b'{"') else {}
            if "id" in line:
                self.finish_call(line["id"], line)
            elif "client" in line:
                self.clients[line["client"]].deliveries.append(Delivery.parse(line["message"]))
        for pending in self.calls.values():
            if not pending.done():
                pending.set_exception(NoAnswer(CRASH))

    def finish_call(self, number: int, answer: Fields) -> None:
        pending = self.calls.get(number)
        if pending and not pending.done():
            pending.set_result(answer)


def command(language: str, home: Path) -> list[str]:
    return {
        "java": [*JAVA, "-Xmx768m", f"-Duser.home={home}", "-cp", f"{BUILD}/java/classes:{BUILD}/java/lib/*", "raftmq.compat.grpc.Driver"],
        "go": [f"{BUILD}/go/driver"],
        "go-plain": ["env", "rocketmq.client.enableSsl=false", f"{BUILD}/go/driver"],
        "python": [
            f"{BUILD}/python/bin/python", "-B", f"{REPOSITORY}/cluster-tests/compat/grpc/python/driver.py"
        ],
        "node": ["node", f"{BUILD}/node/driver.js"],
        "rust": [f"{BUILD}/rust/debug/grpc-driver"],
    }[language]


@asynccontextmanager
async def run_driver(language: str, logs: Path, authority: Path | None = None) -> AsyncIterator[Driver]:
    """Runs a driver whose logs are below `logs`. Clients that verify certificates trust the file `authority`."""
    home = logs / language
    home.mkdir(parents=True)
    environment = os.environ | {"HOME": str(home), "rocketmq.client.logRoot": str(home)}
    if authority:
        environment |= dict.fromkeys(["GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", "NODE_EXTRA_CA_CERTS", "SSL_CERT_FILE"], str(authority))
    with (home / "stderr.log").open("wb") as log:
        process = await asyncio.create_subprocess_exec(
            *command(language, home), stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE, stderr=log, cwd=home,
            env=environment, limit=LONGEST_LINE_BYTES,
        )
    driver = Driver(language, process, home)
    try:
        yield driver
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()
        await driver.reader
