"""Measures an archive on an S3 server: the CPU time of sends, the rate of a drain, and the uploads.

It needs MinIO, or micromamba to install it, and 12 GiB of disk. The default takes about five minutes;
`--segment-mib 8 --rounds 1` only shows that it works.
"""

import shutil
from argparse import Namespace
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from bench.machine import evict_files
from bench.orders import Queue, send_orders
from bench.rounds import Results, in_turn, with_range
from bench.systems import PORT_OFFSET, SECOND_OFFSET, WORK, RaftMq, new_folder, raftmq
from bench.usage import CpuMeter
from lib.commands import Failure, find_raftmq, wait_until
from lib.reports import publish, table
from lib.s3_server import BUCKET, S3Server

OPTIONS = {"--segment-mib": 64, "--rounds": 5, "--write": False}
OFFSETS = {"archive": PORT_OFFSET, "local": SECOND_OFFSET}
STORE_PORT = PORT_OFFSET + 9000
BODIES = {"128 B": 128, "1 KiB": 1024}
FEW_QUEUES = 8
MANY_QUEUES = 10_000
QUEUES_PER_TOPIC = 1000
LOCAL_SEGMENTS = 2
ROUND_SEGMENTS = 4
DRAIN_SEGMENTS = 8
SEGMENT_MIB_MIN = 8
# A message takes at most this much of the log beside its body.
OVERHEAD_BYTES_MAX = 288
FILL_TOLERANCE = 0.05
RAM_DISK = Path("/dev/shm")
RAM_DISK_BYTES_MIN = 4 << 30
DELAY_SECONDS = 0.03
CPU_RATIO_MAX = 1.25
DRAIN_RATIO_MIN = 0.5


@dataclass
class Workload:
    """The sends and drains on the broker group with an archive, or on the one without."""

    system: RaftMq
    side: str
    segment_bytes: int

    def metric(self, name: str) -> float:
        return self.system.group.metric(name, self.system.leader + 1)

    def log_end(self) -> int:
        return int(self.metric("log_appended_bytes_total"))

    def create(self, topic: str, queues: int = FEW_QUEUES) -> list[Queue]:
        self.system.group.command("topic", "create", topic, "--queues", queues)
        return [(topic, queue) for queue in range(queues)]

    def fill(self, queues: list[Queue], size: int, segments: int) -> int:
        """Completes and archives this many segments, and returns the number of messages.

        It stops in the middle of a segment, so that the next call archives as much as it sends.
        """
        address = self.system.group.client_address(self.system.leader + 1)
        goal = int((self.log_end() // self.segment_bytes + segments + 0.5) * self.segment_bytes)
        messages = 0
        while (missing := goal - self.log_end()) > FILL_TOLERANCE * self.segment_bytes:
            count = missing // (size + OVERHEAD_BYTES_MAX)
            send_orders(address, queues, size, count)
            messages += count
        if self.side == "archive":
            wait_until(lambda: self.metric("archive_lag_bytes") == 0, "the archive has caught up")
        return messages

    def measure_sends(self, queues: list[Queue], size: int) -> dict[str, float]:
        names = ["archive_bytes", "archive_uploads_total"] if self.side == "archive" else []
        before = {name: self.metric(name) for name in names}
        first = self.log_end() // self.segment_bytes
        meter = CpuMeter(self.system)
        messages = self.fill(queues, size, ROUND_SEGMENTS)
        meter.stop()
        segments = self.log_end() // self.segment_bytes - first
        per_segment = {name: (self.metric(name) - value) / segments for name, value in before.items()}
        return {"servers_us": meter.per_message(messages)["servers_us"], **per_segment}

    def measure_drain(self, topic: str, messages: int) -> dict[str, float]:
        meter = CpuMeter(self.system)
        report = self.system.run(f"drain --topic {topic} --connections {FEW_QUEUES} --batch 32")
        meter.stop()
        if report["messages"] != messages or report["errors"]:
            raise Failure(f"a drain of {messages} messages has failed: {report}")
        return {"rate": report["messages_per_s"], "servers_us": meter.per_message(messages)["servers_us"]}


@dataclass
class Benchmark:
    binary: Path
    segment_bytes: int
    rounds: int
    results: Results

    @contextmanager
    def start(self, side: str, folder: Path, keeps_all: bool = False) -> Iterator[Workload]:
        flags = f"-- --segment-size {self.segment_bytes}"
        local_bytes = LOCAL_SEGMENTS * self.segment_bytes
        if side == "archive":
            flags += f" --archive s3://{BUCKET}/{folder.name} --local-retention-bytes {local_bytes}"
        elif not keeps_all:
            flags += f" --retention-bytes {local_bytes}"
        with raftmq(self.binary, folder, flags, OFFSETS[side]) as system:
            yield Workload(system, side, self.segment_bytes)

    def compare_sends(self) -> None:
        with ExitStack() as stack:
            folders = {side: stack.enter_context(new_folder()) for side in OFFSETS}
            loads = {side: stack.enter_context(self.start(side, folders[side])) for side in OFFSETS}
            queues = {side: load.create("orders") for side, load in loads.items()}
            for name, size in BODIES.items():
                for side, load in loads.items():
                    load.fill(queues[side], size, LOCAL_SEGMENTS)
                for side in in_turn(loads, self.rounds):
                    self.results.add(side, f"send {name}", loads[side].measure_sends(queues[side], size))

    def count_uploads(self) -> None:
        # Some disks take minutes to sync and delete the files of so many queues.
        has_room = RAM_DISK.is_dir() and shutil.disk_usage(RAM_DISK).free > RAM_DISK_BYTES_MIN
        with new_folder(RAM_DISK if has_room else WORK) as folder, self.start("archive", folder) as load:
            topics = [f"many-{number}" for number in range(MANY_QUEUES // QUEUES_PER_TOPIC)]
            many = [queue for topic in topics for queue in load.create(topic, QUEUES_PER_TOPIC)]
            self.results.add("archive", "many queues", load.measure_sends(many, BODIES["128 B"]))

    def store_backlogs(self, side: str, folder: Path) -> dict[int, int]:
        """Returns the number of messages for each size of body. No backlog is in the last segments."""
        with self.start(side, folder, keeps_all=True) as load:
            sizes = BODIES.values()
            counts = {size: load.fill(load.create(f"old-{size}"), size, DRAIN_SEGMENTS) for size in sizes}
            end = load.log_end()
            load.fill(load.create("recent"), max(sizes), LOCAL_SEGMENTS + 2)
            if side == "archive":
                wait_until(lambda: load.system.group.log_start() > end, "the backlogs have left the log")
        return counts

    def compare_drains(self, store: S3Server) -> None:
        with ExitStack() as stack:
            folders = {side: stack.enter_context(new_folder()) for side in OFFSETS}
            counts = {side: self.store_backlogs(side, folder) for side, folder in folders.items()}
            stack.enter_context(store.delayed(DELAY_SECONDS))
            for side in in_turn(folders, self.rounds):
                # Only stopped nodes have no mapped pages, and their start empties the archive's cache.
                evict_files(folders[side])
                with self.start(side, folders[side], keeps_all=True) as load:
                    for name, size in BODIES.items():
                        figures = load.measure_drain(f"old-{size}", counts[side][size])
                        self.results.add(side, f"drain {name}", figures)


def compared(results: Results, load: str, figure: str, form: str) -> tuple[list[str], float]:
    ratios = results.ratios("archive", "local", load, figure)
    cells = [f"{results.median(side, load, figure):{form}}" for side in OFFSETS]
    return [*cells, with_range(ratios, ".2f")], median(ratios)


def rows_of(results: Results, segment_bytes: int) -> Iterator[list[str]]:
    for name in BODIES:
        cells, ratio = compared(results, f"send {name}", "servers_us", ".2f")
        goal = f"at most {CPU_RATIO_MAX}" + ", missed" * (ratio > CPU_RATIO_MAX)
        yield [f"{name}: nodes' CPU time for a send, in µs", *cells, goal]
        share = results.median("archive", f"send {name}", "archive_bytes") / segment_bytes
        yield [f"{name}: size of an object, in % of its segment", f"{100 * share:.0f}", "–", "–", "–"]
        cells, ratio = compared(results, f"drain {name}", "rate", ",.0f")
        goal = f"at least {DRAIN_RATIO_MIN}" + ", missed" * (ratio < DRAIN_RATIO_MIN)
        yield [f"{name}: drained messages a second", *cells, goal]
        cells, _ = compared(results, f"drain {name}", "servers_us", ".2f")
        yield [f"{name}: nodes' CPU time for a drained message, in µs", *cells, "–"]
    few = results.median("archive", "send 128 B", "archive_uploads_total")
    many = results.median("archive", "many queues", "archive_uploads_total")
    yield [f"uploads for a segment, {FEW_QUEUES} queues", f"{few:.2f}", "–", "–", "–"]
    goal = "no more" + ", missed" * (many > few)
    yield [f"uploads for a segment, {MANY_QUEUES:,} queues", f"{many:.2f}", "–", "–", goal]


def main(args: Namespace) -> bool:
    if args.segment_mib < SEGMENT_MIB_MIN:
        raise Failure(f"--segment-mib needs at least {SEGMENT_MIB_MIN}, so that a segment has every queue")
    benchmark = Benchmark(find_raftmq(), args.segment_mib << 20, args.rounds, Results())
    with new_folder() as folder, S3Server(folder, STORE_PORT) as store:
        store.start()
        benchmark.compare_sends()
        benchmark.compare_drains(store)
        benchmark.count_uploads()
    rows = list(rows_of(benchmark.results, benchmark.segment_bytes))
    heading = ["figure", "with an archive", "without", "median ratio (range)", "goal"]
    publish(table(heading, rows), "bench-archive", args.write)
    return not any(row[-1].endswith("missed") for row in rows)
