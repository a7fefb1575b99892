"""Runs the applications with the official clients, and computes figures from their events."""

import os
import time
from dataclasses import dataclass
from itertools import pairwise

from lib.commands import REPOSITORY, Failure, run

from lost_host.groups import JAVA, Group

GO = "go-2.1.2"
GRPC = "grpc-java-5.2.2"
NAMES = ["java-4.9.7", "java-5.5.0", GO, GRPC]
SOURCES = REPOSITORY / "cluster-tests/compat"
PAUSE_MS = os.environ.get("FAILOVER_PAUSE_MS", "200")


def build(name: str) -> list[str]:
    """Builds an application, and returns its command."""
    out = REPOSITORY / "target/failover" / name
    maven = ["mvn", "-q", "-B", "process-classes", "-f"]
    if name == GO:
        run("go", "build", "-buildvcs=false", "-o", out / "failover", ".", cwd=SOURCES / "failover/go")
        return [str(out / "failover")]
    if name == GRPC:
        out = REPOSITORY / "target/grpc-compat/java"
        run(*maven, SOURCES / "grpc/java/pom.xml")
        return [*JAVA, "-cp", f"{out}/classes:{out}/lib/*", "raftmq.compat.grpc.Failover"]
    version = name.removeprefix("java-")
    profiles = ["-Pacl"] if version.startswith("4.") else []
    run(*maven, SOURCES / "failover/java/pom.xml", f"-Drocketmq.version={version}", *profiles)
    return [*JAVA, "-cp", f"{out}/classes:{out}/lib/*", "raftmq.failover.Failover"]


@dataclass
class Send:
    key: str
    start: float
    end: float

    def is_plain(self) -> bool:
        return self.key.startswith("sync-")


def longest_gap(times: list[float], begin: float, end: float) -> float:
    within = sorted(at for at in times if begin < at < end)
    return max(later - earlier for earlier, later in pairwise([begin, *within, end]))


class Application:
    def __init__(self, name: str, command: list[str], group: Group) -> None:
        self.name = name
        self.sent: list[Send] = []
        self.failed: list[Send] = []
        self.received: dict[str, float] = {}
        topic = name.replace(".", "_")
        group.create_topic(topic)
        host = group.client_host
        variables = {
            "FAILOVER_PAUSE_MS": PAUSE_MS,
            "HOME": str(host.logs),
            "JAVA_TOOL_OPTIONS": f"-Duser.home={host.logs / name}",
            **group.login,
        }
        addresses = group.addresses(10911 if name == GRPC else 9876)
        self.process = host.start(name, *command, addresses, topic, env=variables)
        self.events = host.stack.enter_context((host.logs / f"{name}.out").open())
        self.partial_line = ""

    def read_events(self) -> None:
        if self.process.poll() is not None:
            raise Failure(f"{self.name} has ended, see the log beside {self.events.name}")
        *lines, self.partial_line = (self.partial_line + self.events.read()).split("\n")
        for line in lines:
            match line.split():
                case ["sent" | "failed" as result, key, start, end, *_]:
                    sends = self.sent if result == "sent" else self.failed
                    sends.append(Send(key, int(start) / 1000, int(end) / 1000))
                case ["received", key, _, at]:
                    self.received.setdefault(key, int(at) / 1000)

    def is_flowing(self, since: float) -> bool:
        """Returns true if sends succeed, and all but the latest messages since that time have arrived."""
        self.read_events()
        recently = time.time() - 2
        due = [send for send in self.sent if since < send.end < recently]
        return bool(due) and self.sent[-1].end > recently and all(send.key in self.received for send in due)

    def figures(self, begin: float, end: float) -> dict[str, float]:
        self.read_events()
        sent = [send for send in self.sent if begin < send.end < end]
        failed = [send for send in self.failed if begin < send.end < end]
        delays = [self.received[send.key] - send.end for send in sent if send.key in self.received]
        return {
            "no sends, s": longest_gap([send.end for send in sent if send.is_plain()], begin, end),
            "no deliveries, s": longest_gap(list(self.received.values()), begin, end),
            "slowest delivery, s": max(delays, default=end - begin),
            "failed plain sends": sum(send.is_plain() for send in failed),
            "failed other sends": sum(not send.is_plain() for send in failed),
            "lost": len(sent) - len(delays),
        }
