"""The rows of the benchmark, and how each is measured. All times and rates are simulated ones."""

import asyncio
import json
import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from statistics import median
from typing import NamedTuple

from bench.loads import sends
from bench.raw_clients import HELD_PULL, POLL_MS
from bench.systems import LOAD_EXTRA_SECONDS, System, check_sends
from bench.zones import grpc_clients
from bench.zones.cloud import Cloud
from bench.zones.grpc_clients import Clients, PushConsumer, run_clients
from bench.zones.meter import Meter
from lib import remoting
from lib.commands import Failure, note

BODY = b"x" * 1024
WARM_UP_MS = 50
# A broker group is quiet after this pause: it has synced its watermarks, and their next sync is due.
QUIET_MS = 250
LONE_SENDS = 5
DELIVERIES = 25
# A consumer gets this long to acknowledge a message and to wait for the next one.
DELIVERY_PAUSE_MS = 10
# These backlogs last for the default duration at several times the rates of 45e8aeda.
PUSH_BACKLOG = 24_000
FIFO_BACKLOG = 1500

# The names of the figures.
MEDIAN = "median, in floors"
P99 = "p99, in floors"
RATE = "messages a second"
SYNCS = "syncs"

Figures = dict[str, float]


@dataclass
class Trial:
    """One row on one broker group. The row's topic and its consumer group have the same name."""

    cloud: Cloud
    meter: Meter
    topic: str
    duration_ms: float

    @property
    def real_seconds_max(self) -> float:
        return self.cloud.real_seconds(self.duration_ms) + LOAD_EXTRA_SECONDS

    def create(self, topic_flags: str = "", group_flags: str = "") -> None:
        self.cloud.command(f"topic create {self.topic} {topic_flags}")
        self.cloud.command(f"group create {self.topic} {group_flags}")

    def connect(self) -> closing[remoting.Connection]:
        return closing(remoting.connect(self.cloud.system.address, LOAD_EXTRA_SECONDS))


def measure_sends(load: str, trial: Trial) -> Figures:
    trial.create()
    times = f"--warmup {WARM_UP_MS / 1000} --seconds {trial.duration_ms / 1000}"
    system = trial.cloud.system
    with trial.meter.running(), system.start(f"--topic {trial.topic} --queues 8 {load} {times}") as generator:
        trial.meter.pids.append(generator.process.pid)
        report = check_sends(json.loads(generator.output(trial.real_seconds_max)))
    floor_us = trial.cloud.profile.floor_ms * 1000
    latencies = {MEDIAN: report["p50_us"] / floor_us, P99: report["p99_us"] / floor_us}
    return latencies | {RATE: report["acked_per_s"]}


def measure_lone_send(trial: Trial) -> Figures:
    """Returns the time of a send without its round trip, in syncs."""
    trial.create()
    cloud = trial.cloud
    times_ms = []
    with trial.connect() as producer, trial.meter.running():
        for _ in range(LONE_SENDS):
            time.sleep(cloud.real_seconds(QUIET_MS))
            sent_ms = cloud.now_ms()
            remoting.check_answer(producer.call(remoting.send(trial.topic, 0, BODY)))
            times_ms.append(cloud.now_ms() - sent_ms)
    return {SYNCS: (median(times_ms) - cloud.profile.round_trip_ms) / cloud.profile.sync_ms}


def measure_pull_delivery(trial: Trial) -> Figures:
    trial.create()
    cloud = trial.cloud
    times_ms = []
    with trial.connect() as producer, trial.connect() as consumer, trial.meter.running():
        for offset in range(DELIVERIES):
            pull = remoting.pull(trial.topic, trial.topic, 0, offset)
            consumer.write(pull.with_fields(sysFlag=HELD_PULL, suspendTimeoutMillis=POLL_MS))
            time.sleep(cloud.real_seconds(DELIVERY_PAUSE_MS))
            sent_ms = cloud.now_ms()
            producer.write(remoting.send(trial.topic, 0, BODY))
            remoting.check_answer(consumer.read_frame())
            times_ms.append(cloud.now_ms() - sent_ms)
            remoting.check_answer(producer.read_frame())
    return {MEDIAN: median(times_ms) / cloud.profile.floor_ms}


def measure_grpc_delivery(trial: Trial) -> Figures:
    async def deliver(clients: Clients) -> list[float]:
        producer = await clients.connect()
        consumer = PushConsumer(clients, await clients.connect(), trial.topic)
        await consumer.start()
        await clients.sleep(WARM_UP_MS)
        times_ms = []
        for _ in range(DELIVERIES):
            await clients.sleep(DELIVERY_PAUSE_MS)
            sent_ms = trial.cloud.now_ms()
            await grpc_clients.send(producer, trial.topic, BODY)
            times_ms.append(await consumer.arrivals_ms.get() - sent_ms)
        return times_ms

    trial.create()
    with trial.meter.running():
        times_ms = run_clients(trial.cloud, deliver, trial.real_seconds_max)
    return {MEDIAN: median(times_ms) / trial.cloud.profile.floor_ms}


def measure_backlog(trial: Trial, backlog: int, is_fifo: bool, batch_size: int = 0) -> Figures:
    """Returns the rate of a push consumer. It stops early if the backlog is about to run out."""

    async def consume(clients: Clients) -> float:
        consumer = PushConsumer(clients, await clients.connect(), trial.topic, batch_size)
        await consumer.start()
        if consumer.is_fifo != is_fifo:
            raise Failure(f"the broker's settings for the group {trial.topic} have fifo = {consumer.is_fifo}")
        await consumer.arrivals_ms.get()
        await clients.sleep(WARM_UP_MS)
        before = consumer.acknowledged
        began_ms = trial.cloud.now_ms()
        if not 0 < before < backlog / 2:
            raise Failure(f"the consumer has acknowledged {before} of {backlog} messages in its warm-up")
        while trial.cloud.now_ms() - began_ms < trial.duration_ms and consumer.acknowledged < 0.9 * backlog:
            await clients.sleep(1)
        note(f"the consumer's batch size is {consumer.batch_size}")
        if consumer.full_cache_pauses:
            note("the consumer's cache was full, so it paused for a second; measure for more --seconds")
        return (consumer.acknowledged - before) / (trial.cloud.now_ms() - began_ms) * 1000

    with trial.meter.running():
        return {RATE: run_clients(trial.cloud, consume, trial.real_seconds_max)}


def measure_push(trial: Trial) -> Figures:
    trial.create()
    system = trial.cloud.system
    in_real_time = System(system.group.binary, system.address, address_flag="--addr")
    load = f"--topic {trial.topic} --queues 8 {sends(4, 128, len(BODY))} --seconds 1"
    in_real_time.fill(load, PUSH_BACKLOG)
    return measure_backlog(trial, PUSH_BACKLOG, is_fifo=False)


def measure_fifo(trial: Trial, batch_size: int = 0) -> Figures:
    """Acknowledgements follow one another, so the rate is at most one message for each floor.

    With the broker's batch size, few messages need a receive. With a batch size of 1, each message does.
    """

    async def fill(clients: Clients) -> None:
        producer = await clients.connect()
        sending = (grpc_clients.send(producer, trial.topic, BODY, "one-group") for _ in range(FIFO_BACKLOG))
        await asyncio.gather(*sending)

    trial.create("--queues 1 --attribute message.type=FIFO", "--orderly true")
    run_clients(trial.cloud, fill, trial.real_seconds_max)
    return measure_backlog(trial, FIFO_BACKLOG, is_fifo=True, batch_size=batch_size)


class Row(NamedTuple):
    name: str
    title: str
    measure: Callable[[Trial], Figures]
    # A row that needs much CPU time runs this many times slower again, on a broker group of its own.
    extra_slowdown: int = 1


def at_rate(rate: int) -> Callable[[Trial], Figures]:
    return partial(measure_sends, f"--rate {rate} {sends(4, 4000, len(BODY))}")


ROWS = [
    Row("lone", "a lone send", measure_lone_send),
    Row("senders-1", "1 sender", partial(measure_sends, sends(1, 1, len(BODY)))),
    Row("senders-64", "64 senders", partial(measure_sends, sends(64, 1, len(BODY)))),
    Row("rate-2000", "2,000 a second", at_rate(2000)),
    Row("rate-10000", "10,000 a second", at_rate(10_000)),
    Row("delivery-pull", "send to a waiting pull", measure_pull_delivery),
    Row("delivery-grpc", "send to a waiting gRPC consumer", measure_grpc_delivery),
    Row("fifo", "one FIFO queue", measure_fifo),
    Row("fifo-single", "one FIFO queue, one message a receive", partial(measure_fifo, batch_size=1)),
    Row("push", "gRPC push consumer on a backlog", measure_push, extra_slowdown=4),
]
