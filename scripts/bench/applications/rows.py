"""The rows of the benchmark, and how one is measured."""

import json
import time
from pathlib import Path
from typing import NamedTuple

from bench.applications.java import ANSWER_SECONDS, Application
from bench.applications.meter import Meter
from bench.applications.servers import Servers
from bench.loads import sends
from bench.systems import Report, System

# A row's load runs for this long before it counts, so that its threads and connections exist.
LEAD_IN_SECONDS = 0.5
GENERATOR_LEAD_IN_SECONDS = 1


class Row(NamedTuple):
    name: str
    title: str
    client: str  # Kafka's client runs the rows of the remoting client.
    load: str  # This is a command of Load.java, or arguments of `raftmq bench`.
    # The gRPC client always uses node 1, so its rows choose the leader.
    leader: int | None = None


def all_rows(rate: int) -> list[Row]:
    return [
        Row("blocking-1", "1 blocking thread", "remoting", "blocking 1"),
        Row("blocking-64", "64 blocking threads", "remoting", "blocking 64"),
        Row("async", "1,024 asynchronous", "remoting", "async 1024"),
        Row("sustained", "as fast as the consumer", "remoting", "sustained 2048"),
        Row("fixed-rate", f"{rate:,} a second", "remoting", f"rate {rate}"),
        Row("connections-64", "64 connections", "generator", sends(64, 1, 1024)),
        Row("connections-1000", "1,000 connections", "generator", sends(1000, 1, 1024)),
        Row("grpc-leader", "gRPC at the leader", "grpc", "blocking 64", leader=1),
        Row("grpc-follower", "gRPC at a follower", "grpc", "blocking 64", leader=2),
    ]


def measure_application(application: Application, servers: Servers, row: Row, seconds: float) -> Report:
    """The meter runs until the consumer has caught up, so each message counts as sent and as consumed."""
    application.ask(row.load, min(seconds, LEAD_IN_SECONDS))
    client, meter = Meter([application.process.pid]), Meter(servers.pids)
    report = application.ask(row.load, seconds, meter.sample_memory)
    report |= meter.read().per_message(report["acked"])
    own = client.read().per_message(report["acked"])
    return report | {"client_us": own.get("servers_us"), "client_compiler_cores": own.get("compiler_cores")}


def measure_generator(binary: Path, servers: Servers, row: Row, seconds: float) -> Report:
    """The meter runs during the generator's measured seconds, and so leaves out the cost of connecting."""
    load = f"--topic generator {row.load} --warmup {GENERATOR_LEAD_IN_SECONDS} --seconds {seconds}"
    with System(binary, servers.addresses["generator"], servers.pids).start(load) as generator:
        end = time.monotonic() + GENERATOR_LEAD_IN_SECONDS + seconds
        time.sleep(GENERATOR_LEAD_IN_SECONDS)
        meter = Meter(servers.pids)
        while (left := end - time.monotonic()) > 0:
            meter.sample_memory()
            time.sleep(min(left, 0.2))
        usage = meter.read()
        report: Report = json.loads(generator.output(ANSWER_SECONDS))
    return report | usage.per_message(report["acked_per_s"] * usage.seconds)
