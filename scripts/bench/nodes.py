"""Reads the metrics and the logs of a running group of RaftMQ."""

import re
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

from bench.systems import admin_address
from lib.commands import Failure, start, wait_until

NODES = (1, 2, 3)


def read_metric(name: str, node: int, offset: int) -> float:
    with closing(HTTPConnection(admin_address(node, offset), timeout=30)) as connection:
        connection.request("GET", "/metrics")
        text = connection.getresponse().read().decode()
    if found := re.search(rf"^raftmq_{name}\b\S* (\S+)$", text, re.MULTILINE):
        return float(found[1])
    raise Failure(f"node {node} does not report raftmq_{name}; see its log")


def wait_until_ready(binary: Path, node: int, offset: int) -> None:
    def is_ready() -> bool:
        with start(binary, "admin", "ready", "--addr", admin_address(node, offset)) as command:
            return command.process.wait() == 0

    wait_until(is_ready, f"node {node} is ready")


def segment_starts(folder: Path, node: int) -> list[int]:
    """Returns the physical offsets of a node's segment files, in ascending order."""
    names = (path.name for path in (folder / f"n{node}/commitlog").iterdir())
    return sorted(int(name) for name in names if name.isdigit())


def log_start(folder: Path) -> int:
    """Returns the lowest physical offset that any node has on its disk."""
    return min(segment_starts(folder, node)[0] for node in NODES)
