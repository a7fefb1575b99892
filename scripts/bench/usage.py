"""Reads the CPU time and the memory of processes."""

import os
import re
import resource
from pathlib import Path

from bench.systems import System, check_sends
from lib.commands import Failure

TICKS_A_SECOND = os.sysconf("SC_CLK_TCK")
ENDED = "the server with the process id {} has ended; see its log"


def read_process(pid: int, file: str) -> str:
    try:
        return Path(f"/proc/{pid}/{file}").read_text()
    except OSError:
        raise Failure(ENDED.format(pid)) from None


def cpu_seconds(stat: str) -> float:
    return sum(map(int, stat.rsplit(") ", 1)[1].split()[11:13])) / TICKS_A_SECOND


def memory_mib(pid: int) -> float:
    """Returns the resident memory of a process, without mapped files."""
    if found := re.search(r"RssAnon:\s*(\d+)", read_process(pid, "status")):
        return int(found[1]) / 1024
    raise Failure(ENDED.format(pid))


class CpuMeter:
    """Counts the CPU time of a system and of its finished loads since this meter was made."""

    def __init__(self, system: System) -> None:
        self.system = system
        self.before = self.read_seconds()

    def read_seconds(self) -> list[float]:
        servers = [cpu_seconds(read_process(pid, "stat")) for pid in self.system.pids]
        machine = list(map(int, Path("/proc/stat").read_text().split()[1:9]))
        # Busy time is that of all processes, and that which the host of a virtual machine takes.
        ticks = [sum(machine[:3]) + machine[7], sum(machine)]
        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        return servers + [count / TICKS_A_SECOND for count in ticks] + [children.ru_utime + children.ru_stime]

    def stop(self) -> None:
        self.used = [now - then for now, then in zip(self.read_seconds(), self.before, strict=True)]

    def per_message(self, messages: float) -> dict[str, float]:
        """Returns the µs for a message until `stop`, and the share of other processes in the machine."""
        *servers, busy, available, client = (seconds / messages * 1e6 for seconds in self.used)
        return {
            "cpu_us": sum(servers) + client,
            "servers_us": sum(servers),
            "leader_us": servers[self.system.leader],
            "follower_us": (sum(servers) - servers[self.system.leader]) / 2,
            "client_us": client,
            "others_percent": 100 * max(busy - sum(servers) - client, 0) / available,
        }


def measure_sends(system: System, load: str, seconds: float) -> dict[str, float]:
    """Returns the rate, the median latency and the CPU times of sends, none of which may fail."""
    meter = CpuMeter(system)
    report = check_sends(system.send(f"{load} --seconds {seconds}"))
    meter.stop()
    rate = report["acked_per_s"]
    return {"rate": rate, "p50_us": report["p50_us"], **meter.per_message(rate * seconds)}
