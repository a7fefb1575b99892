"""Ends a run: waits for the last deliveries, and surveys the quiet cluster with and without a backlog."""

import time

from deployed.history import Pause
from deployed.inspections import check_logins, end_stranded_transactions, release_stranded_messages
from deployed.judges.ledger import Ledger
from deployed.judges.messages import judge_arrivals
from deployed.stage import Stage

# The queues of a killed orderly consumer stay locked for a minute, and long delays may still be running.
DELIVERY_SECONDS = 180
# A missing message is lost once the cluster has shown no work for this long.
IDLE_SECONDS = 10
# A filtering consumer commits late unless it wants the last message of its queue, so each queue gets one.
LAST_MESSAGES = 12
BACKLOG_MESSAGES = 5


def close_stage(stage: Stage) -> None:
    stage.traffic.stop()
    stage.traffic.send_burst(LAST_MESSAGES)
    wait_for_deliveries(stage)
    stage.surveyor.check_everything()
    pause = Pause([application.billing for application in stage.applications])
    set_paused(stage, True)
    stage.history.pauses.append(pause)
    stage.traffic.send_burst(BACKLOG_MESSAGES)
    stage.surveyor.check_everything()
    pause.end()
    set_paused(stage, False)
    wait_for_deliveries(stage)
    check_logins(stage.operator)


def set_paused(stage: Stage, is_paused: bool) -> None:
    flag = str(is_paused).lower()
    stage.in_each_application(
        lambda one: stage.operator.command("group", "change", one.billing, "--paused", flag)
    )


def has_work(stage: Stage) -> bool:
    get = stage.operator.get
    # The list of delayed messages leaves out the retries.
    lists = [
        "/delayed-messages",
        "/transactions",
        *(f"/groups/{one.billing}/retries" for one in stage.applications),
    ]
    return any(group["lag"] for group in get("/groups")["items"]) or any(get(path)["items"] for path in lists)


def wait_for_deliveries(stage: Stage) -> None:
    history = stage.history
    busy_at = time.monotonic()
    deadline = busy_at + DELIVERY_SECONDS
    before: set[str] | None = None
    while time.monotonic() < min(deadline, busy_at + IDLE_SECONDS):
        end_stranded_transactions(stage)
        stage.in_each_application(release_stranded_messages)
        is_busy = has_work(stage)
        for group in stage.base_groups():
            history.dead_letters[group] = [letter["body"] for letter in stage.operator.dead_letters(group)]
        missing = {violation.text for violation in judge_arrivals(Ledger(history))}
        if not missing and not is_busy:
            return
        busy_at = time.monotonic() if is_busy or missing != before else busy_at
        before = missing
        time.sleep(1)
