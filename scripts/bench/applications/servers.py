"""Starts the compared systems, with their topics."""

import os
import select
import signal
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from bench import systems
from bench.applications import java
from bench.systems import JAVA_CLUSTER
from lib.broker_group import BrokerGroup
from lib.commands import Failure, run, run_afterwards, start

QUEUES = 8
# --port-offset is added to these ports, as to RaftMQ's.
ROCKETMQ_PORT = 12000
KAFKA_PORT = 12200
PEERS = {
    "single": "RocketMQ 4.9.7, one broker",
    "kafka-synced": f"Kafka {java.VERSIONS['kafka']}, synced",
    "kafka": f"Kafka {java.VERSIONS['kafka']}, not synced",
    "replicated": "RocketMQ 5.5.0, two copies",
    "dledger": "RocketMQ 4.9.7, DLedger",
}
# The version, and the flags of `java-cluster up`.
ROCKETMQ = {
    "single": ("4.9.7", "--single"),
    "replicated": ("5.5.0", "--controller --set allAckInSyncStateSet=true --set inSyncReplicas=2 "
                            "--set minInSyncReplicas=2"),
    "dledger": ("4.9.7", "--set enableBatchPush=true"),
}


@dataclass
class Servers:
    pids: list[int]
    addresses: dict[str, str]  # These are by client. RaftMQ and RocketMQ have a topic named after each.
    group: BrokerGroup | None = None  # Only RaftMQ has this.


@contextmanager
def raftmq(binary: Path, folder: Path, offset: int, clients: list[str]) -> Iterator[Servers]:
    """A gRPC client picks any address of a route, so in its group all nodes advertise that of node 1."""
    first_node = BrokerGroup(binary, folder, offset).client_address(1)
    flags = f"-- --advertise {first_node}" if "grpc" in clients else ""
    with systems.raftmq(binary, folder, flags, offset) as system:
        addresses = {client: first_node if client == "grpc" else system.address for client in clients}
        for topic in addresses:
            system.group.command("topic", "create", topic, "--queues", QUEUES)
        yield Servers(system.pids, addresses, system.group)


@contextmanager
def rocketmq(name: str, folder: Path, offset: int) -> Iterator[Servers]:
    """The name server counts as a server, because RaftMQ's nodes do its work too."""
    version, flags = ROCKETMQ[name]
    port = ROCKETMQ_PORT + offset
    place = ["--dir", folder, "--port", port, "--version", version]
    addresses = {"remoting": f"127.0.0.1:{port}"}
    with run_afterwards(JAVA_CLUSTER, "down", *place):
        # This shortens the start of mqadmin. The servers must not get it.
        quick_start = {"JAVA_TOOL_OPTIONS": "-XX:TieredStopAtLevel=1"}
        run(JAVA_CLUSTER, "up", *place, *flags.split())
        for topic in addresses:
            run(JAVA_CLUSTER, "topic", topic, "--queues", QUEUES, *place, env=quick_start)
        pids = [int(file.read_text()) for file in sorted(folder.glob("*.pid"))]
        handles = list(map(os.pidfd_open, pids))
        yield Servers(pids, addresses)
        # An orderly stop would spend many seconds on data that is deleted next.
        for handle in handles:
            with suppress(ProcessLookupError):
                signal.pidfd_send_signal(handle, signal.SIGKILL)
            # The next system needs the ports, which are free only when the process has ended.
            select.select([handle], [], [], java.ANSWER_SECONDS)
            os.close(handle)


def kafka_settings(node: int, folder: Path, port: int) -> str:
    voters = ",".join(f"{voter}@127.0.0.1:{port + 3 + voter}" for voter in range(3))
    return (
        f"node.id={node}\nprocess.roles=broker,controller\nlog.dirs={folder}/{node}\n"
        f"listeners=PLAINTEXT://127.0.0.1:{port + node},CONTROLLER://127.0.0.1:{port + 3 + node}\n"
        f"controller.listener.names=CONTROLLER\ncontroller.quorum.voters={voters}\n"
        "min.insync.replicas=2\nauto.create.topics.enable=false\n"
        # One consumer group needs neither 50 partitions for its offsets nor a wait for further members.
        "offsets.topic.num.partitions=1\ngroup.initial.rebalance.delay.ms=0\n"
    )


def check_free(port: int) -> None:
    try:
        socket.create_server(("127.0.0.1", port)).close()
    except OSError:
        raise Failure(f"port {port} is in use; choose others with --port-offset") from None


@contextmanager
def kafka(folder: Path, offset: int) -> Iterator[Servers]:
    """Syncing is a setting of a topic, so the same nodes have the topics `kafka` and `kafka-synced`."""
    port, class_path = KAFKA_PORT + offset, java.build("kafka")
    for used in range(port, port + 6):
        check_free(used)
    tool = [*java.JAVA, "-XX:TieredStopAtLevel=1", "-cp", class_path]
    with ExitStack() as nodes:
        pids = []
        for node in range(3):
            settings = folder / f"{node}.properties"
            settings.write_text(kafka_settings(node, folder, port))
            run(*tool, "kafka.tools.StorageTool", "format", "-t", "ApplicationsBenchmarkA", "-c", settings)
            # The options of the collector are those of Kafka's own start script.
            server = start(*java.JAVA, "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35",
                           f"-Dorg.slf4j.simpleLogger.logFile={folder}/{node}.log", "-cp", class_path,
                           "kafka.Kafka", settings)
            pids.append(nodes.enter_context(server).process.pid)
        with start(*tool, "KafkaTopics", f"127.0.0.1:{port}", QUEUES, "kafka", "kafka-synced") as creation:
            creation.output(2 * java.ANSWER_SECONDS)
        yield Servers(pids, {"kafka": f"127.0.0.1:{port}"})
