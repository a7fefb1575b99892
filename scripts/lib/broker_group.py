"""Runs a broker group of real processes on loopback, and reads its state.

`raftmq cluster` starts and stops the processes, so this module only knows that command's ports and files.
"""

import re
import shlex
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path
from typing import NamedTuple

from lib.commands import Failure, retry, run, run_afterwards, wait_until

HOST = "127.0.0.1"
NODES = (1, 2, 3)


class Member(NamedTuple):
    node: int
    pid: int
    role: str


def parse_members(status: str) -> list[Member]:
    """Returns the running members in a status of `raftmq cluster` or scripts/compat/java-cluster."""
    rows = re.findall(r"^(\d) +(\d+) +(\w+)", status, re.MULTILINE)
    return [Member(int(node), int(pid), role) for node, pid, role in rows]


def read_login(folder: Path, account: str) -> dict[str, str]:
    """Returns the variables with which the "admin" or the "client" of a secured broker group connects."""
    words = shlex.split((folder / f"security/{account}.env").read_text(), comments=True)
    return dict(word.split("=", 1) for word in words if word != "export")


@dataclass
class BrokerGroup:
    """Three nodes with their files in `folder`, and the ports of `raftmq cluster up` plus `offset`."""

    binary: Path
    folder: Path
    offset: int

    def client_port(self, node: int) -> int:
        return 10811 + 100 * node + self.offset

    def client_address(self, node: int) -> str:
        return f"{HOST}:{self.client_port(node)}"

    def admin_address(self, node: int) -> str:
        return f"{HOST}:{8080 + node + self.offset}"

    def name_server(self, node: int) -> str:
        return f"{HOST}:{9875 + node + self.offset}"

    @contextmanager
    def running(self, *flags: object, server: Path | None = None) -> Iterator[None]:
        """Runs the nodes beside the block, with these flags of `cluster up`. All are ready when it begins.

        `server` is another binary for the nodes, such as a release without the command `cluster`.
        """
        cluster = [self.binary, "cluster", "--dir", self.folder]
        with run_afterwards(*cluster, "down"):
            variables = {"RAFTMQ_BIN": str(server or self.binary)}
            run(*cluster, "up", "--port-offset", self.offset, *flags, env=variables)
            yield

    def cluster(self, *words: object) -> str:
        """Runs a command of `raftmq cluster`, such as `kill 2`, `stop 2`, `start 2` or `restart`."""
        return run(self.binary, "cluster", "--dir", self.folder, *words)

    def command(self, *words: object, node: int = 1) -> str:
        """Runs a command of `raftmq` at a node. In a secured broker group, the administrator runs it."""
        login = read_login(self.folder, "admin") if self.authority.exists() else {}
        return run(self.binary, *words, "--addr", self.admin_address(node), env=login)

    @property
    def authority(self) -> Path:
        """The certificate authority, which only a secured broker group has."""
        return self.folder / "security/ca.pem"

    def members(self) -> list[Member]:
        return parse_members(self.cluster("status"))

    def leader(self) -> int | None:
        return next((member.node for member in self.members() if member.role == "leader"), None)

    def make_leader(self, node: int) -> None:
        if self.leader() != node:
            self.command("member", "transfer", node)

    def wait_for_leader(self, nodes: Sequence[int] = NODES) -> int:
        """Waits until one of these nodes leads, and returns it."""
        return wait_until(lambda: [node for node in nodes if self.metric("leader", node)], "a node leads")[0]

    def wait_until_ready(self, node: int) -> None:
        retry(lambda: self.command("admin", "ready", node=node))

    def metrics(self, node: int) -> str:
        with closing(HTTPConnection(self.admin_address(node), timeout=30)) as connection:
            connection.request("GET", "/metrics")
            return connection.getresponse().read().decode()

    def metric(self, name: str, node: int) -> float:
        if found := re.search(rf"^raftmq_{name}\b\S* (\S+)$", self.metrics(node), re.MULTILINE):
            return float(found[1])
        raise Failure(f"node {node} does not report raftmq_{name}; see its log")

    def segment_starts(self, node: int) -> list[int]:
        """Returns the physical offsets of a node's segment files, in ascending order."""
        names = (path.name for path in (self.folder / f"n{node}/commitlog").iterdir())
        return sorted(int(name) for name in names if name.isdigit())

    def log_start(self) -> int:
        """Returns the lowest physical offset that any node has on its disk."""
        return min(self.segment_starts(node)[0] for node in NODES)


def broker_command(binary: str | Path, node: int, client_ports: Sequence[int]) -> list[str]:
    """Returns the command of a node that needs another broker name or name server than `cluster up` gives.

    The broker group has a node for each client port. The two ports after that one are for Raft and for HTTP.
    """
    peers = ",".join(f"{peer}={HOST}:{port + 1}" for peer, port in enumerate(client_ports, 1))
    port = client_ports[node - 1]
    addresses = [f"--{flag}={HOST}:{port + step}" for step, flag in enumerate(("listen", "raft", "admin"))]
    return [str(binary), "broker", f"--id={node}", f"--peers={peers}", *addresses]
