"""Starts the systems that the benchmark scripts compare, runs loads on them, and writes the results into docs/reports/performance.md."""

from __future__ import annotations

import json
import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

REPOSITORY = Path(__file__).resolve().parent.parent.parent
WORK = REPOSITORY / "target/bench-vs-nats"
NATS_VERSION = "2.15.2"
PORT_OFFSET = 21500
NATS_PORTS = [24222, 24223, 24224]
JAVA_PORT = 29876

Report = dict[str, Any]


@dataclass
class System:
    """A running system: its load generator with the flags that every load needs, its processes, and the leader among them according to a report."""

    generator: list[str]
    flags: list[str]
    pids: list[int]
    leader: Callable[[Report], int]
    speaks_remoting: bool = True

    def command(self, load: str) -> list[str]:
        return [*self.generator, *load.split(), *self.flags]

    def run(self, load: str) -> Report:
        """Runs a load, given as arguments of `raftmq bench`."""
        report: Report = json.loads(run(self.command(load)))
        return report

    def send(self, load: str) -> Report:
        """Runs a load of sends without a warm-up."""
        return self.run(load + " --warmup 0" * self.speaks_remoting)


# Starts a system with its data in a folder.
Start = Callable[[str], AbstractContextManager[System]]


def run(command: list[str], **options: Any) -> str:
    output: str = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, **options).stdout
    return output


@contextmanager
def process(command: list[str]) -> Iterator[int]:
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as child:
        try:
            yield child.pid
        finally:
            child.kill()


@contextmanager
def new_folder() -> Iterator[str]:
    with tempfile.TemporaryDirectory(dir=WORK) as folder:
        yield folder
    # The next system must not pay for this one's unwritten pages.
    os.sync()


def evict_files(folder: str) -> None:
    os.sync()
    for path in filter(Path.is_file, Path(folder).rglob("*")):
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def remoting(binary: str, flags: list[str], pids: list[int], leader: int) -> System:
    return System([binary, "bench"], [*flags, "--json"], pids, lambda _: leader)


@contextmanager
def raftmq(binary: str, server_binary: str, settings: str, folder: str) -> Iterator[System]:
    cluster = [binary, "cluster", "--dir", folder]
    try:
        up = [*cluster, "up", "--unsupervised", "--port-offset", str(PORT_OFFSET), "--", *settings.split()]
        run(up, env={**os.environ, "RAFTMQ_BIN": server_binary})
        nodes = [line.split() for line in run([*cluster, "status"]).splitlines()[1:]]
        leader = next(number for number, node in enumerate(nodes) if node[2] == "leader")
        yield remoting(binary, ["--namesrv", f"127.0.0.1:{9876 + PORT_OFFSET}"], [int(node[1]) for node in nodes], leader)
    finally:
        run([*cluster, "down"])


@contextmanager
def dledger(binary: str, folder: str) -> Iterator[System]:
    """Starts RocketMQ in DLedger mode without syncs, and warms up its compiler."""
    script, place = str(REPOSITORY / "scripts/compat/java-cluster"), ["--dir", folder, "--port", str(JAVA_PORT)]
    try:
        run([script, "up", *place, "--flush", "ASYNC_FLUSH", "--set", "enableBatchPush=true"])
        brokers = [line.split() for line in run([script, "status", *place]).splitlines()]
        leader = next(number for number, broker in enumerate(brokers) if broker[2] == "leader")
        system = remoting(binary, ["--namesrv", f"127.0.0.1:{JAVA_PORT}"], [int(broker[1]) for broker in brokers], leader)
        system.send("--connections 4 --in-flight 256 --seconds 20")
        yield system
    finally:
        run([script, "down", *place])


@contextmanager
def null_server(binary: str, _folder: str) -> Iterator[System]:
    address = f"127.0.0.1:{10911 + PORT_OFFSET}"
    with process([binary, "null-server", "--listen", address]) as pid:
        time.sleep(0.5)
        yield remoting(binary, ["--addr", address], [pid], 0)


@contextmanager
def nats(sync_interval: str, folder: str) -> Iterator[System]:
    routes = ", ".join(f'"nats://127.0.0.1:{port + 10}"' for port in NATS_PORTS)
    with ExitStack() as servers:
        pids = []
        for port in NATS_PORTS:
            config = Path(folder, f"{port}.conf")
            config.write_text(
                f'server_name: "port-{port}"\nlisten: "127.0.0.1:{port}"\n'
                f'jetstream {{ store_dir: "{folder}/{port}", sync_interval: "{sync_interval}" }}\n'
                f'cluster {{ name: bench, listen: "127.0.0.1:{port + 10}", routes: [{routes}] }}\n'
            )
            pids.append(servers.enter_context(process([str(WORK / "nats-server"), "-c", str(config)])))
        generator, flags = [str(WORK / "nats-load")], ["--server", f"127.0.0.1:{NATS_PORTS[0]}"]
        yield System(generator, flags, pids, lambda report: NATS_PORTS.index(int(report["leader"].rsplit(":", 1)[1])), speaks_remoting=False)


def in_turn(systems: dict[str, Start], rounds: int) -> Iterator[tuple[str, Start]]:
    """Yields each system once a round. The order turns around in each round, so that no system always follows the same one."""
    for number in range(rounds):
        yield from list(systems.items())[:: -1 if number % 2 else 1]


def median_ratio(ones: Sequence[float], others: Sequence[float], digits: int) -> str:
    """Returns the median and the range of the ratios within each round."""
    ratios = [one / other for one, other in zip(ones, others)]
    return f"{statistics.median(ratios):.{digits}f} ({min(ratios):.{digits}f}–{max(ratios):.{digits}f})"


def table(heading: list[str], rows: Iterable[list[str]]) -> str:
    lines = [heading, ["---", *["--:"] * (len(heading) - 1)], *rows]
    return "".join(f"| {' | '.join(cells)} |\n" for cells in lines)


def write_section(marker: str, text: str) -> None:
    """Replaces the text between two markers of docs/reports/performance.md."""
    page, begin, end = REPOSITORY / "docs/reports/performance.md", f"<!-- {marker} -->\n", f"<!-- end of {marker} -->\n"
    before, rest = page.read_text().split(begin)
    page.write_text(f"{before}{begin}\n{text}\n{end}{rest.split(end)[1]}")


def build_raftmq() -> str:
    """Returns the path of the binary that RAFTMQ_BIN names, or else builds a release."""
    WORK.mkdir(parents=True, exist_ok=True)
    if "RAFTMQ_BIN" not in os.environ:
        run(["cargo", "build", "--release", "--locked"], cwd=REPOSITORY)
    return os.environ.get("RAFTMQ_BIN", str(REPOSITORY / "target/release/raftmq"))


def build_nats() -> None:
    run(["go", "install", f"github.com/nats-io/nats-server/v2@v{NATS_VERSION}"], env={**os.environ, "GOBIN": str(WORK)})
    run(["go", "build", "-o", str(WORK / "nats-load")], cwd=REPOSITORY / "crates/bench/nats")
