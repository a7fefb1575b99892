"""Measures the disk and the processor without a broker, and prepares the page cache."""

import mmap
import os
import statistics
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from bench.systems import WORK, new_folder

DIRECT_WRITE_BYTES = 512 << 10
DIRECT_FILE_BYTES = 8 << 30


def evict_files(folder: Path) -> None:
    os.sync()
    for path in filter(Path.is_file, folder.rglob("*")):
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


@contextmanager
def full_page_cache() -> Iterator[None]:
    """Maps and reads a file that is as large as the memory. It is one hole, so it takes no disk space.

    The kernel can reclaim mapped pages like others, but they stay if a program drops the cache.
    """
    with tempfile.TemporaryFile(dir=WORK) as file:
        file.truncate(os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"))
        with mmap.mmap(file.fileno(), 0, flags=mmap.MAP_SHARED | mmap.MAP_POPULATE, prot=mmap.PROT_READ):
            yield


def write_rate(seconds: float) -> float:
    """Returns the MB a second of writes of 1 MiB, each with its sync, into new blocks."""
    chunk = os.urandom(1 << 20)
    began = time.monotonic()
    with tempfile.TemporaryFile(dir=WORK, buffering=0) as file:
        while (elapsed := time.monotonic() - began) < seconds:
            file.write(chunk)
            os.fdatasync(file.fileno())
        return file.tell() / elapsed / 1e6


def sync_times(seconds: float) -> list[float]:
    """Returns the µs of each write of 300 bytes with its sync, into written blocks like those of the log."""
    times: list[float] = []
    end = time.monotonic() + seconds
    with tempfile.TemporaryFile(dir=WORK, buffering=0) as file:
        size = file.write(bytes(32 << 20))
        os.fsync(file.fileno())
        while (began := time.monotonic()) < end or not times:
            os.pwrite(file.fileno(), b"x" * 300, 300 * len(times) % (size - 300))
            os.fdatasync(file.fileno())
            times.append((time.monotonic() - began) * 1e6)
    return times


def describe_disk(seconds: float) -> str:
    with ProcessPoolExecutor(3) as pool:

        def syncs(processes: int) -> str:
            times = sorted(one for part in pool.map(sync_times, [seconds] * processes) for one in part)
            return f"{times[len(times) // 2]:.0f} µs (p99 {times[len(times) * 99 // 100]:.0f} µs)"

        return (
            f"A write of 300 bytes with its sync takes {syncs(1)}, or {syncs(3)} with three processes at a "
            "time.\nThree processes that sync each MiB write "
            f"{statistics.mean(pool.map(write_rate, [seconds] * 3)):.0f} MB/s each.\n"
        )


def direct_write_rates(intervals: int, seconds: int) -> list[float]:
    """Returns the MB a second that three threads write and sync in each interval, each to its own file."""
    began = time.monotonic()

    def write(path: Path) -> list[int]:
        written = [0] * intervals
        block = mmap.mmap(-1, DIRECT_WRITE_BYTES)
        block.write(os.urandom(DIRECT_WRITE_BYTES))
        with open(os.open(path, os.O_CREAT | os.O_WRONLY | os.O_DIRECT), "wb", buffering=0) as file:
            os.posix_fallocate(file.fileno(), 0, DIRECT_FILE_BYTES)
            while (interval := int(time.monotonic() - began) // seconds) < intervals:
                written[interval] += os.pwrite(file.fileno(), block, sum(written) % DIRECT_FILE_BYTES)
                os.fdatasync(file.fileno())
        return written

    with new_folder() as folder, ThreadPoolExecutor() as pool:
        threads = pool.map(write, [folder / name for name in "abc"])
        return [sum(written) / seconds / 1e6 for written in zip(*threads, strict=True)]


def processor_speed(seconds: float) -> float:
    """Returns the median speed of a fixed computation. It uses CPU time, to exclude other processes."""
    times = []
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        began = time.thread_time()
        sum(range(10_000))
        times.append(time.thread_time() - began)
        time.sleep(0.1)
    return 1 / statistics.median(times)
