"""An operator's changes of consumer groups: resets and rate limits."""

import json
import time
from dataclasses import dataclass
from datetime import UTC, datetime

from deployed.application import FAILURE_MS, Application
from deployed.events.event import Event
from deployed.history import Limit, Rewind, Skip, now_ms
from deployed.parallel import for_each
from deployed.shop import ORDERS
from deployed.stage import Stage
from deployed.workstation import Json, Operator

BACKLOG_SECONDS = 8
REPLAY_MS = 10_000
# The broker groups need a moment to agree on their shares of a new limit.
LIMIT_SETTLE_SECONDS = 4
LIMIT_SECONDS = 10
# After a reset, the Go client stops reading some of its queues for this long.
RESET_PAUSE_MS = 30_000


def position_at(at_ms: int) -> str:
    return datetime.fromtimestamp(at_ms / 1000, UTC).isoformat(timespec="milliseconds")


def skipped_names(operator: Operator, move: Json) -> list[str]:
    """Returns the messages between the two offsets that a preview shows for a queue."""
    query = {"broker": move["broker"], "queue": move["queue"], "from": move["before"] or 0}
    stored = operator.items(f"/topics/{ORDERS}/messages", **query)
    return [message["body"] for message in stored if message["offset"] < move["after"]]


@dataclass(frozen=True)
class SkipBacklog(Event):
    """The consumer groups are paused, and skip their backlog after a preview."""

    SECONDS = 15

    def run(self, stage: Stage) -> None:
        stage.in_each_application(self.skip)

    def skip(self, application: Application) -> None:
        operator, group = application.operator, application.billing
        operator.command("group", "change", group, "--paused", "true")
        try:
            time.sleep(BACKLOG_SECONDS)
            # Unlike `last`, a past time means the same for the preview and for the reset.
            reset = ["offset", "reset", group, ORDERS, "--to", position_at(now_ms() - 1000)]
            preview = json.loads(operator.command(*reset, "--preview", "--json"))
            names = [name for move in preview["queues"] for name in skipped_names(operator, move)]
            skip = Skip(group, preview["skipped"], names)
            application.history.skips.append(skip)
            operator.command(*reset, "--yes")
            skip.end()
        finally:
            operator.command("group", "change", group, "--paused", "false")


@dataclass(frozen=True)
class Replay(Event):
    """The running consumer groups go back in time, and skip nothing."""

    SECONDS = 15

    def run(self, stage: Stage) -> None:
        to_ms = now_ms()
        time.sleep(REPLAY_MS / 1000)

        def rewind(application: Application) -> None:
            group = application.billing
            record = Rewind(group, ORDERS, to_ms)
            flags = ["--to", position_at(to_ms), "--rewind-only", "--yes"]
            stage.operator.command("offset", "reset", group, ORDERS, *flags)
            record.end()
            stage.history.rewinds.append(record)

        stage.in_each_application(rewind)


@dataclass(frozen=True)
class LimitRate(Event):
    """The consumer groups work off a backlog under each of these limits."""

    limits: tuple[int, ...]

    SECONDS = 30

    def run(self, stage: Stage) -> None:
        groups = [application.billing for application in stage.applications]

        def change(*flags: object) -> None:
            for_each(groups, lambda group: stage.operator.command("group", "change", group, *flags))

        resets = [*stage.history.rewinds, *stage.history.skips]
        last_reset_ms = min(now_ms(), max((reset.ended_ms for reset in resets), default=0))
        time.sleep(max(0, last_reset_ms + RESET_PAUSE_MS - now_ms()) / 1000)
        with stage.traffic.stopped():
            change("--paused", "true")
            try:
                backlog = 2 * (LIMIT_SETTLE_SECONDS + LIMIT_SECONDS) * sum(self.limits)
                stage.traffic.send_burst(backlog // len(groups))
                time.sleep(FAILURE_MS / 1000)
                for limit in self.limits:
                    change("--paused", "false", "--rate-limit", limit)
                    time.sleep(LIMIT_SETTLE_SECONDS)
                    began_ms = now_ms()
                    time.sleep(LIMIT_SECONDS)
                    for group in groups:
                        stage.history.limits.append(Limit(group, limit, began_ms=began_ms, ended_ms=now_ms()))
            finally:
                change("--paused", "false", "--rate-limit", 0)
