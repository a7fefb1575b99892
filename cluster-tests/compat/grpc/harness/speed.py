"""Measures rates, and the cost of waiting receives, with `raftmq bench` as the client of both systems."""

from __future__ import annotations

import asyncio
import json
import os
import statistics
import time
from pathlib import Path

from lib.commands import run

from . import results
from .fixture import SETTLE_SECONDS
from .remoting import Remoting
from .servers import run_group, run_rocketmq

# Each rate is the median of this many runs, which follow runs that warm the server up. A JVM needs many of those.
RUNS = 3
JVM_WARM_UP_RUNS = 10
JVM_START_SECONDS = 30
MESSAGES = 100_000
SENDS = ["--connections", "4", "--in-flight", "64"]
WAITING = ["--load", "wait", "--connections", "100", "--in-flight", "100"]
# The waiting receives have this long to arrive. Their cost is then measured over two polls.
ARRIVAL_SECONDS = 8
WAIT_SECONDS = 40
FAST_JAVA = ["java", "-XX:+UseG1GC", "-Xmx4g"]

Rates = dict[str, list[float]]


async def bench(*arguments: str) -> float:
    """Returns the messages a second of a run of `raftmq bench`."""
    report = json.loads(await asyncio.to_thread(run, os.environ["RAFTMQ_BIN"], "bench", *arguments, "--json"))
    if report["errors"]:
        raise RuntimeError(f"raftmq bench {' '.join(arguments)} had errors: {report}")
    return float(report["acked_per_s"])


async def create(remoting: Remoting, name: str) -> list[str]:
    """Creates a topic and a group, and returns the argument that names the topic."""
    await remoting.create_topic(name, "NORMAL")
    await remoting.create_group(name)
    await asyncio.sleep(SETTLE_SECONDS)
    return ["--topic", name]


async def measure_rates(remoting: Remoting, name: str, address: str, grpc: bool = True, warm_up_runs: int = 1) -> Rates:
    rates: Rates = {"sends": [], "receives": []}
    for number in range(warm_up_runs + RUNS):
        group = f"{name}-{number}"
        target = ["--addr", address, *await create(remoting, group)]
        backlog = ["--group", group, "--messages", str(MESSAGES)]
        if grpc:
            sends = await bench("grpc", *target, *SENDS, "--messages", str(MESSAGES))
            receives = await bench("grpc", *target, *backlog, "--load", "receive", "--connections", "4", "--in-flight", "4")
        else:
            sends = await bench(*target, *SENDS, "--queues", "4", "--warmup", "0", "--seconds", "3")
            receives = await bench("pop", *target, *backlog, "--queues", "4", "--consumers", "16")
        print(f"{name}, run {number}: {sends:,.0f} sends/s, {receives:,.0f} receives/s", flush=True)
        if number >= warm_up_runs:
            rates["sends"].append(sends)
            rates["receives"].append(receives)
    return rates


def memory_mb(process_id: int) -> float:
    """Returns the resident memory of a process, without mapped files."""
    return int(Path(f"/proc/{process_id}/status").read_text().split("RssAnon:")[1].split()[0]) * 1024 / 1e6


def cpu_seconds(process_id: int) -> float:
    user, system = Path(f"/proc/{process_id}/stat").read_text().rsplit(")", 1)[1].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


async def core_percentages(processes: dict[str, int], seconds: float) -> dict[str, float]:
    before, begin = {name: cpu_seconds(process_id) for name, process_id in processes.items()}, time.monotonic()
    await asyncio.sleep(seconds)
    return {name: 100 * (cpu_seconds(process_id) - before[name]) / (time.monotonic() - begin) for name, process_id in processes.items()}


async def measure_waiting(remoting: Remoting, address: str, processes: dict[str, int]) -> None:
    """Stores the memory and the processor time of these processes, without and with 10,000 waiting receives."""
    target = ["--addr", address, *await create(remoting, "idle"), "--group", "idle"]
    idle_cpu = await core_percentages(processes, 10)
    idle_memory = {name: memory_mb(process_id) for name, process_id in processes.items()}
    load = asyncio.create_task(bench("grpc", *target, *WAITING, "--seconds", str(ARRIVAL_SECONDS + WAIT_SECONDS + 2)))
    await asyncio.sleep(ARRIVAL_SECONDS)
    cpu = await core_percentages(processes, WAIT_SECONDS)
    costs = {name: [idle_memory[name], memory_mb(process_id), idle_cpu[name], cpu[name]] for name, process_id in processes.items()}
    await load
    print(costs, flush=True)
    results.save("waiting", costs)


async def measure_raftmq(port_offset: int) -> None:
    # Each measurement has new processes, whose memory no earlier load has enlarged.
    for role in ("leader", "follower"):
        async with run_group(results.empty_logs(f"speed-{role}"), port_offset) as group:
            (leader, leader_id), (follower, follower_id), _ = (await group.process_ids()).items()
            node = leader if role == "leader" else follower
            processes = {"RaftMQ's leader": leader_id}
            if role == "follower":
                processes = {"a follower of RaftMQ": follower_id, "the leader behind that follower": leader_id}
            await measure_waiting(group.remoting, group.addresses[node - 1], processes)
            results.save("rates", {f"RaftMQ's {role}, gRPC": await measure_rates(group.remoting, role, group.addresses[node - 1])})
            if role == "leader":
                rates = await measure_rates(group.remoting, "remoting", group.client_address(leader), grpc=False)
                results.save("rates", {"RaftMQ's leader, remoting": rates})


async def measure_rocketmq(port_offset: int) -> None:
    async with run_rocketmq(results.empty_logs("speed-rocketmq"), port_offset, "local", FAST_JAVA) as system:
        address = f"127.0.0.1:{system.grpc_port}"
        await asyncio.sleep(JVM_START_SECONDS)
        await measure_waiting(system.remoting, address, {"RocketMQ with its proxy": system.processes["proxy"].pid})
        rates = await measure_rates(system.remoting, "proxy", address, warm_up_runs=JVM_WARM_UP_RUNS)
        results.save("rates", {"RocketMQ with its proxy, gRPC": rates})


def tables() -> str:
    def spread(rates: list[float]) -> str:
        return f"{statistics.median(rates):,.0f} ({min(rates):,.0f}–{max(rates):,.0f})"

    lines = [results.row(["server and protocol", "sends a second", "messages received and acknowledged a second"]), "|---|--:|--:|"]
    measured = results.load("rates")
    for name, rates in measured.items():
        cells = [spread(rates[kind]) for kind in ("sends", "receives")]
        # The report on performance has the rates of remoting.
        if name.endswith("remoting"):
            grpc = measured[name.replace("remoting", "gRPC")]
            cells = [f"{statistics.median(rates[kind]) / statistics.median(grpc[kind]):.1f} times gRPC"
                     for kind in ("sends", "receives")]
        lines.append(results.row([name, *cells]))
    lines += ["", results.row(["10,000 receives wait at", "memory before, MB", "added memory, MB", "% of a core before", "% of a core"])]
    lines.append("|---|--:|--:|--:|--:|")
    for name, (idle_memory, memory, idle_cpu, cpu) in results.load("waiting").items():
        lines.append(results.row([name, f"{idle_memory:.0f}", f"{memory - idle_memory:.0f}", f"{idle_cpu:.1f}", f"{cpu:.1f}"]))
    return "\n".join(lines)
