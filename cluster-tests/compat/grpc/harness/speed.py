"""Measures rates, and the cost of waiting receives, with `raftmq bench` as the client of both systems."""

from __future__ import annotations

import asyncio
import json
import os
import re
import statistics
import time
from collections.abc import Collection
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from pathlib import Path

from lib.broker_group import HOST, read_login
from lib.commands import run, start

from . import results
from .fixture import SETTLE_SECONDS
from .remoting import QUEUES, Remoting
from .servers import Group, run_group, run_rocketmq

# All servers keep running, and take turns in this many rounds. Before that, a JVM needs many runs to get warm.
ROUNDS = 5
JVM_WARM_UP_RUNS = 15
JVM_START_SECONDS = 30
MESSAGES = 50_000
SENDS = ["--connections", "4", "--in-flight", "64"]
RECEIVES = ["--load", "receive", "--connections", "4", "--in-flight", "4"]
WAITING = ["--load", "wait", "--connections", "100", "--in-flight", "100"]
# The waiting receives have this long to arrive. Their cost is then measured over two polls.
ARRIVAL_SECONDS = 8
WAIT_SECONDS = 40
FAST_JAVA = ["java", "-XX:+UseG1GC", "-Xmx4g"]
PROXY = "RocketMQ with its proxy"
# These are added to --port-offset, so that RaftMQ can run beside RocketMQ.
PLAIN_OFFSET = 500
SECURED_OFFSET = 1000
SPARE_NODE = 4
LOADS = ("sends", "receives")


@dataclass
class Target:
    address: str
    # Creates the topics.
    owner: Group | Remoting
    login: dict[str, str] = field(default_factory=dict)


async def bench(*arguments: str, login: dict[str, str] | None = None) -> float:
    """Returns the messages a second of a run of `raftmq bench`."""
    report = json.loads(await asyncio.to_thread(run, os.environ["RAFTMQ_BIN"], "bench", *arguments, "--json", env=login or {}))
    if report["errors"]:
        raise RuntimeError(f"raftmq bench {' '.join(arguments)} had errors: {report}")
    return float(report["acked_per_s"])


async def create(owner: Group | Remoting, name: str) -> list[str]:
    """Creates a topic and a group, and returns the arguments that name them."""
    if isinstance(owner, Group):
        owner.command("topic", "create", name, "--queues", QUEUES)
        owner.command("group", "create", name)
    else:
        await owner.create_topic(name, "NORMAL")
        await owner.create_group(name)
        await asyncio.sleep(SETTLE_SECONDS)
    return ["--topic", name, "--group", name]


async def take_turn(name: str, target: Target) -> dict[str, float]:
    names = await create(target.owner, f"speed-{time.monotonic_ns()}")
    command = ["grpc", "--addr", target.address, *names, "--messages", str(MESSAGES)]
    # A system that syncs must not wait for the unwritten pages of one that does not.
    os.sync()
    sends = await bench(*command, *SENDS, login=target.login)
    receives = await bench(*command, *RECEIVES, login=target.login)
    print(f"{name}: {sends:,.0f} sends/s, {receives:,.0f} receives/s", flush=True)
    return {"sends": sends, "receives": receives}


async def start_raftmq(running: AsyncExitStack, port_offset: int) -> dict[str, Target]:
    plain = await running.enter_async_context(run_group(results.empty_logs("speed-plain"), port_offset + PLAIN_OFFSET))
    secured = await running.enter_async_context(run_group(results.empty_logs("speed-secured"), port_offset + SECURED_OFFSET, "--secure"))
    running.enter_context(start(
        plain.binary, "broker", "--id", SPARE_NODE, "--dir", plain.folder / "spare", "--listen", plain.client_address(SPARE_NODE),
        "--raft", f"{HOST}:{plain.client_port(SPARE_NODE) + 1}", "--admin", plain.admin_address(SPARE_NODE),
        "--namesrv-listen", plain.name_server(SPARE_NODE), "--join-cluster", plain.admin_address(1),
    ))
    plain.wait_until_ready(SPARE_NODE)
    plain.make_leader(1)
    secured.make_leader(1)
    login = read_login(secured.folder, "client")
    return {
        "RaftMQ's leader": Target(plain.admin_address(1), plain),
        "a follower": Target(plain.admin_address(2), plain),
        "a node without a replica": Target(plain.admin_address(SPARE_NODE), plain),
        "the leader, with TLS and access control": Target(secured.admin_address(1), secured, login),
        "a follower, with TLS and access control": Target(secured.admin_address(2), secured, login),
    }


async def measure_rates(systems: Collection[str], port_offset: int) -> None:
    async with AsyncExitStack() as running:
        targets = await start_raftmq(running, port_offset) if "raftmq" in systems else {}
        names = list(targets)
        if "rocketmq" in systems:
            proxy = await running.enter_async_context(run_rocketmq(results.empty_logs("speed-proxy"), port_offset, "local", FAST_JAVA))
            targets[PROXY] = Target(f"{HOST}:{proxy.grpc_port}", proxy.remoting)
            # Its turn is then close to all those that it is compared with.
            names.insert(len(names) // 2, PROXY)
            for _ in range(JVM_WARM_UP_RUNS):
                await take_turn("warm-up", targets[PROXY])
        turns: dict[str, list[dict[str, float]]] = {name: [] for name in targets}
        for _ in range(ROUNDS):
            for name in names:
                turns[name].append(await take_turn(name, targets[name]))
            names.reverse()
    # A run replaces all turns, as only those of one run can be compared.
    results.save("rates", {"turns": turns})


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
    target = ["--addr", address, *await create(remoting, "idle")]
    idle_cpu = await core_percentages(processes, 10)
    idle_memory = {name: memory_mb(process_id) for name, process_id in processes.items()}
    load = asyncio.create_task(bench("grpc", *target, *WAITING, "--seconds", str(ARRIVAL_SECONDS + WAIT_SECONDS + 2)))
    await asyncio.sleep(ARRIVAL_SECONDS)
    cpu = await core_percentages(processes, WAIT_SECONDS)
    costs = {name: [idle_memory[name], memory_mb(process_id), idle_cpu[name], cpu[name]] for name, process_id in processes.items()}
    await load
    print(costs, flush=True)
    results.save("waiting", costs)


async def measure_waiting_at_raftmq(port_offset: int) -> None:
    # Each measurement has new processes, whose memory no earlier load has enlarged.
    for role in ("leader", "follower"):
        async with run_group(results.empty_logs(f"speed-{role}"), port_offset) as group:
            (leader, leader_id), (follower, follower_id), _ = (await group.process_ids()).items()
            node = leader if role == "leader" else follower
            processes = {"RaftMQ's leader": leader_id}
            if role == "follower":
                processes = {"a follower of RaftMQ": follower_id, "the leader behind that follower": leader_id}
            await measure_waiting(group.remoting, group.addresses[node - 1], processes)


async def measure_waiting_at_rocketmq(port_offset: int) -> None:
    async with run_rocketmq(results.empty_logs("speed-rocketmq"), port_offset, "local", FAST_JAVA) as system:
        address = f"127.0.0.1:{system.grpc_port}"
        await asyncio.sleep(JVM_START_SECONDS)
        await measure_waiting(system.remoting, address, {PROXY: system.processes["proxy"].pid})


async def measure(systems: Collection[str], only: str, port_offset: int) -> None:
    if re.search(only, "rates"):
        await measure_rates(systems, port_offset)
    for name in systems if re.search(only, "waiting") else []:
        await (measure_waiting_at_raftmq if name == "raftmq" else measure_waiting_at_rocketmq)(port_offset)


def rate_cells(own: list[dict[str, float]], of_proxy: list[dict[str, float]], load: str) -> list[str]:
    ratios = [ours[load] / theirs[load] for ours, theirs in zip(own, of_proxy, strict=False) if ours is not theirs]
    compared = f"{statistics.median(ratios):.2f} ({min(ratios):.2f}–{max(ratios):.2f})" if ratios else "–"
    return [f"{statistics.median(turn[load] for turn in own):,.0f}", compared]


def tables() -> str:
    heading = ["the client is connected to", "sends a second", "times RocketMQ", "received and acknowledged a second", "times RocketMQ"]
    lines = [results.row(heading), "|---|--:|--:|--:|--:|"]
    turns = results.load("rates").get("turns", {})
    for name, own in turns.items():
        lines.append(results.row([name, *(cell for load in LOADS for cell in rate_cells(own, turns.get(PROXY, []), load))]))
    lines += ["", results.row(["10,000 receives wait at", "memory before, MB", "added memory, MB", "% of a core before", "% of a core"])]
    lines.append("|---|--:|--:|--:|--:|")
    for name, (idle_memory, memory, idle_cpu, cpu) in results.load("waiting").items():
        lines.append(results.row([name, f"{idle_memory:.0f}", f"{memory - idle_memory:.0f}", f"{idle_cpu:.1f}", f"{cpu:.1f}"]))
    return "\n".join(lines)
