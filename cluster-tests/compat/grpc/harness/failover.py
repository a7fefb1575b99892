"""Injects faults while an application of each client runs, and makes the tables of their figures."""

from __future__ import annotations

import asyncio
import math
import os
import signal
import statistics
import time
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Generic, TypeVar

from . import results
from .drivers import FAULT_TITLES, run_driver
from .load import Application, Figures
from .servers import Group, RocketMq, run_group, run_rocketmq

# A fault is measured for this long after its last step, which is longer than the invisible time of a push consumer, 60 s.
MEASURE_SECONDS = 65
# After the last send, consumers have this long for the remaining messages.
DELIVER_SECONDS = 25
READY_SECONDS = 60
WARM_UP_SECONDS = 5
ABSENCE_SECONDS = 5
# A node's fault follows that of the previous node after this pause, in which the group becomes complete again.
RECOVERY_SECONDS = 5

System = TypeVar("System", Group, RocketMq)


@dataclass
class Fault(Generic[System]):
    title: str
    text: str
    server: Callable[[Path, int], AbstractAsyncContextManager[System]]
    inject: Callable[[System], Awaitable[object]]


async def kill_each(group: Group, restart: bool) -> None:
    for node in await group.process_ids():
        await asyncio.to_thread(group.cluster, "kill", node)
        if restart:
            await asyncio.sleep(ABSENCE_SECONDS)
            await asyncio.to_thread(group.cluster, "start", node)
        await asyncio.sleep(RECOVERY_SECONDS)


async def stop_each(group: Group) -> None:
    for process_id in (await group.process_ids()).values():
        os.kill(process_id, signal.SIGTERM)
        await asyncio.sleep(RECOVERY_SECONDS)


async def suspend_each(group: Group) -> None:
    for process_id in (await group.process_ids()).values():
        os.kill(process_id, signal.SIGSTOP)
        await asyncio.sleep(ABSENCE_SECONDS)
        with suppress(ProcessLookupError):  # The supervisor has replaced the process.
            os.kill(process_id, signal.SIGCONT)
        await asyncio.sleep(RECOVERY_SECONDS)


async def restart_proxy(system: RocketMq, how: signal.Signals) -> None:
    await system.stop("proxy", how)
    await system.start_proxy()


def unsupervised_group(logs: Path, port_offset: int) -> AbstractAsyncContextManager[Group]:
    return run_group(logs, port_offset, "--unsupervised")


separate_proxy = partial(run_rocketmq, mode="cluster")

FAULTS: dict[str, Fault[Any]] = {
    "rolling": Fault[Group](
        "RaftMQ: rolling restart", "RaftMQ's nodes are stopped (SIGTERM) 5 s apart.",
        run_group, stop_each,
    ),
    "rolling-supervisors": Fault[Group](
        "RaftMQ: rolling restart with the supervisors",
        "RaftMQ's nodes are restarted with their supervisors, which closes their ports for a moment.",
        run_group, lambda group: asyncio.to_thread(group.cluster, "restart"),
    ),
    "kill": Fault[Group](
        "RaftMQ: each member is killed", "RaftMQ's nodes are killed (SIGKILL) 5 s apart.",
        run_group, partial(kill_each, restart=False),
    ),
    "hang": Fault[Group](
        "RaftMQ: each member hangs", "RaftMQ's nodes hang (SIGSTOP), 10 s apart.",
        run_group, suspend_each,
    ),
    "kill-unsupervised": Fault[Group](
        "RaftMQ without a supervisor: each member is killed", "RaftMQ's nodes have no supervisor. Each is killed and stays away for 5 s.",
        unsupervised_group, partial(kill_each, restart=True),
    ),
    "proxy-restart": Fault[RocketMq](
        "RocketMQ: the proxy is restarted", "RocketMQ's proxy is stopped (SIGTERM) and started again.",
        separate_proxy, partial(restart_proxy, how=signal.SIGTERM),
    ),
    "proxy-kill": Fault[RocketMq](
        "RocketMQ: the proxy is killed", "RocketMQ's proxy is killed (SIGKILL) and started again.",
        separate_proxy, partial(restart_proxy, how=signal.SIGKILL),
    ),
}


async def wait_until(condition: Callable[[], bool], seconds: float) -> bool:
    deadline = time.monotonic() + seconds
    while not condition() and time.monotonic() < deadline:
        await asyncio.sleep(0.5)
    return condition()


async def measure(fault: Fault[System], languages: list[str], logs: Path, port_offset: int) -> dict[str, Figures]:
    """Injects a fault into a new system with new clients, and returns the figures of each client."""
    async with AsyncExitStack() as stack:
        system = await stack.enter_async_context(fault.server(logs, port_offset))
        drivers = [await stack.enter_async_context(run_driver(language, logs)) for language in languages]
        applications = await asyncio.gather(*(Application.start(system, driver, driver.language) for driver in drivers))
        finished = asyncio.Event()
        senders = [asyncio.create_task(application.keep_sending(finished)) for application in applications]
        receivers = [asyncio.create_task(application.keep_receiving()) for application in applications]
        for task in senders + receivers:
            stack.callback(task.cancel)
        if not await wait_until(lambda: all(application.is_flowing() for application in applications), READY_SECONDS):
            raise RuntimeError(f"not all consumers get messages before the fault, see {logs}")
        await asyncio.sleep(WARM_UP_SECONDS)

        begin = time.time()
        await fault.inject(system)
        print(f"{fault.title}: the fault took {time.time() - begin:.1f} s", flush=True)
        await asyncio.sleep(MEASURE_SECONDS)
        end = time.time()
        finished.set()
        await asyncio.gather(*senders)
        await wait_until(lambda: not any(application.missing(begin) for application in applications), DELIVER_SECONDS)

        figures = {}
        for language, application in zip(languages, applications):
            errors = [f"{error.time - begin:.2f} s: {error.text}\n" for error in application.errors]
            (logs / language / "errors.log").write_text("".join(errors))
            figures[language] = application.figures(begin, end, await system.remoting.stored_bodies(language))
        return figures


async def run_faults(names: list[str], languages: list[str], rounds: int, port_offset: int) -> bool:
    """Replaces the stored figures of these faults and clients, and returns whether no message was lost."""
    runs: dict[str, list[Figures]] = {}
    for number in range(1, rounds + 1):
        for name in names:
            logs = results.empty_logs(f"{name}-{number}")
            for language, figures in (await measure(FAULTS[name], languages, logs, port_offset)).items():
                runs.setdefault(f"{name} {language}", []).append(figures)
                values = ", ".join(f"{column}: {summary(column, [value])}" for column, value in figures.items())
                print(f"round {number} {name} {language}: {values}", flush=True)
            results.save("failover", runs)
    return not any(figures["lost"] for series in runs.values() for figures in series)


def summary(column: str, values: list[float | None]) -> str:
    """Returns the median, and the worst value if that differs."""
    known = [value for value in values if value is not None]
    if not known:
        return "–"
    style = ".2f" if column.endswith(", s") else "g"
    median, worst = ("no end" if math.isinf(value) else format(value, style) for value in (statistics.median(known), max(known)))
    return f"{median} ({worst})" if worst != median else median


def tables() -> str:
    stored = results.load("failover")
    sections = []
    for name, fault in FAULTS.items():
        runs = {title: stored[key] for language, title in FAULT_TITLES.items() if (key := f"{name} {language}") in stored}
        if not runs:
            continue
        columns = list(next(iter(runs.values()))[0])
        lines = [f"#### {fault.title}", fault.text, "", results.row(["client", "runs", *columns]), "|---|" + "--:|" * (1 + len(columns))]
        for title, series in runs.items():
            cells = [summary(column, [figures[column] for figures in series]) for column in columns]
            lines.append(results.row([title, str(len(series)), *cells]))
        sections.append("\n".join(lines))
    return "\n\n".join(sections)
