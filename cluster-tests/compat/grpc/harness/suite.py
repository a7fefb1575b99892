"""Runs the cases with all clients at once, and makes the table of their results."""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Callable, Mapping
from pathlib import Path

from . import results
from .cases import CASES, SECTIONS, Case
from .drivers import TITLES, ClientError, Driver, NoAnswer, Unsupported, run_driver
from .fixture import Failure, Fixture
from .remoting import Refusal
from .servers import Group, RocketMq, run_group, run_rocketmq

SYSTEMS = {"raftmq": "RaftMQ", "rocketmq": "RocketMQ"}
# The cases of a client begin this far apart, so that their starts do not overload a small machine.
STAGGER_SECONDS = 1.5
LONGEST_NOTE = 200


async def run_case(name: str, system: Group | RocketMq, driver: Driver, case: Case, delay: float) -> bool:
    """Prints and stores the result of a case, and returns whether the case has not failed."""
    await asyncio.sleep(delay)
    fixture = Fixture(system, driver, case.id)
    begin = time.monotonic()
    try:
        await case.run(fixture)
        outcome, detail = "ok", ""
    except Unsupported as lack:
        outcome, detail = "unsupported", str(lack)
    except (Failure, ClientError, NoAnswer, Refusal) as failure:
        outcome, detail = "failed", str(failure)
    finally:
        await fixture.stop_receiving()
    print(f"{name} {driver.language:6} {case.id:22} {outcome} ({time.monotonic() - begin:.0f} s) {detail}", flush=True)
    results.save(f"cases-{name}", {f"{driver.language} {case.id}": [outcome, detail]})
    return outcome != "failed"


async def run_client(name: str, system: Group | RocketMq, language: str, cases: list[Case], logs: Path) -> list[bool]:
    authority = system.authority if isinstance(system, Group) and system.authority.exists() else None
    async with run_driver(language, logs, authority) as driver:
        # The later cases take longer, so they begin first.
        runs = [run_case(name, system, driver, case, STAGGER_SECONDS * place) for place, case in enumerate(reversed(cases))]
        return await asyncio.gather(*runs)


async def run_cases(name: str, languages: list[str], only: str, port_offset: int) -> bool:
    """Runs the cases whose ids match `only` against one system, and returns whether none has failed."""
    passed = True
    for secured in (False, True) if name == "raftmq" else (False,):
        cases = [case for case in CASES if re.search(only, case.id) and case.is_secured == secured]
        if not cases:
            continue
        logs = results.empty_logs(f"{name}-secured" if secured else name)
        options = ["--secure"] if secured else []
        server = run_group(logs, port_offset, *options) if name == "raftmq" else run_rocketmq(logs, port_offset, "local")
        async with server as system:
            outcomes = await asyncio.gather(*(run_client(name, system, language, cases, logs) for language in languages))
        passed &= all(map(all, outcomes))
    return passed


def table() -> str:
    return table_of(SECTIONS, TITLES, lambda case: {"raftmq": "RaftMQ"} if case.is_secured else SYSTEMS)


def table_of(
    sections: Mapping[str, list[Case]], clients: Mapping[str, str],
    systems_of: Callable[[Case], Mapping[str, str]],
) -> str:
    """Returns the stored results. `systems_of` gives the names and titles of the systems that run a case."""
    notes: list[str] = []

    def footnote(text: str) -> str:
        if text not in notes:
            notes.append(text)
        return f" <sup>{notes.index(text) + 1}</sup>"

    def verdict(name: str, title: str, key: str) -> str:
        outcome, detail = results.load(f"cases-{name}").get(key, ["not run", ""])
        if outcome == "failed":
            return "**failed**" + footnote(f"With {title}: `{detail[:LONGEST_NOTE].replace('`', '')}`")
        return "–" + footnote(detail) if outcome == "unsupported" else str(outcome)

    def cell(case: Case, language: str) -> str:
        verdicts = [verdict(name, title, f"{language} {case.id}") for name, title in systems_of(case).items()]
        return verdicts[0] if len(set(verdicts)) == 1 else " / ".join(verdicts)

    lines = [results.row(["", *clients.values()]), "|---|" + ":-:|" * len(clients)]
    for section, cases in sections.items():
        lines.append(results.row([f"**{section}**", *[""] * len(clients)]))
        for case in cases:
            lines.append(results.row([case.title, *(cell(case, language) for language in clients)]))
    return "\n".join([*lines, "", *(f"{number}. {note}" for number, note in enumerate(notes, 1))])
