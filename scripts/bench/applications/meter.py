"""Counts the CPU time, the context switches and the memory of running processes."""

import re
import time
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from bench.usage import cpu_seconds, memory_mib, read_process


class ThreadCounts(NamedTuple):
    switches: int = 0
    compiler_seconds: float = 0


class Usage(NamedTuple):
    seconds: float
    cpu_seconds: list[float]  # These are by process.
    switches: int
    compiler_cores: float  # The compilers of the JVMs have kept this many cores busy.
    memory_mib: float  # This is the highest sample of any one process.

    def per_message(self, messages: float) -> dict[str, float | list[float]]:
        """Without messages there are no figures."""
        if not messages:
            return {}
        each = [round(seconds / messages * 1e6, 2) for seconds in self.cpu_seconds]
        return {"servers_us": round(sum(each), 2), "each_server_us": each, "memory_mib": self.memory_mib,
                "switches": self.switches / messages, "compiler_cores": self.compiler_cores}


def read_thread(folder: Path) -> ThreadCounts:
    status = (folder / "status").read_text()
    switches = sum(map(int, re.findall(r"ctxt_switches:\s*(\d+)", status)))
    is_compiler = re.match(r"Name:\s*C[12] Compiler", status)
    return ThreadCounts(switches, cpu_seconds((folder / "stat").read_text()) if is_compiler else 0)


class Meter:
    """Counts from its creation. Linux has switches by thread, so those of a thread that ends are lost."""

    def __init__(self, pids: list[int]) -> None:
        self.pids = pids
        self.memory_mib = 0.0
        self.threads = self.read_threads()
        self.cpu = self.read_cpu()
        self.began = time.monotonic()

    def read_cpu(self) -> list[float]:
        return [cpu_seconds(read_process(pid, "stat")) for pid in self.pids]

    def read_threads(self) -> dict[Path, ThreadCounts]:
        threads = {}
        for pid in self.pids:
            for folder in Path(f"/proc/{pid}/task").glob("*"):
                with suppress(FileNotFoundError, ProcessLookupError):
                    threads[folder] = read_thread(folder)
        return threads

    def sample_memory(self) -> None:
        self.memory_mib = max(self.memory_mib, *map(memory_mib, self.pids))

    def read(self) -> Usage:
        seconds = time.monotonic() - self.began
        cpu = [now - then for now, then in zip(self.read_cpu(), self.cpu, strict=True)]
        self.sample_memory()
        pairs = [(now, self.threads.get(key, ThreadCounts())) for key, now in self.read_threads().items()]
        switches = sum(now.switches - then.switches for now, then in pairs)
        compiling = sum(now.compiler_seconds - then.compiler_seconds for now, then in pairs)
        return Usage(seconds, cpu, switches, compiling / seconds, self.memory_mib)
