"""Carries out one plan, and returns its history."""

import threading
import time
from contextlib import ExitStack
from pathlib import Path

from lib.commands import Failure, note

from deployed.closing import close_stage
from deployed.events.event import Event
from deployed.history import FaultKind, History, Kind, Outcome, Rule, Step
from deployed.inspections import release_stranded_messages
from deployed.opening import open_stage
from deployed.plans import Plan
from deployed.stage import Stage

HISTORY_FILE = "history.json"
# The first event finds messages under way.
LEAD_SECONDS = 4


def run_plan(plan: Plan, binary: Path, folder: Path) -> History:
    history = History(plan.has_balancer, plan.shares_machine)
    began = time.monotonic()

    def tell(text: object) -> None:
        note(f"{time.monotonic() - began:4.0f} s  {text}")

    def complain_of_thread(failure: threading.ExceptHookArgs) -> None:
        threading.__excepthook__(failure)
        history.complain(f"a thread of the test has ended with {failure.exc_value!r}")

    threading.excepthook = complain_of_thread
    with ExitStack() as stack:
        stack.callback(history.save, folder / HISTORY_FILE)
        stage = open_stage(stack, binary, folder, plan, history)
        stack.callback(stage.kill_drivers)
        stage.traffic.start()
        time.sleep(LEAD_SECONDS)
        with stage.surveyor.watching():
            try:
                for event in plan.events:
                    tell(event)
                    play(stage, event)
            except Failure as failure:
                history.complain(str(failure))
                tell(failure)
        tell("waiting for the last messages")
        try:
            close_stage(stage)
        except Failure as failure:
            history.complain(str(failure))
        require_evidence(history)
        tell("done")
    return history


def require_evidence(history: History) -> None:
    """The judges find nothing wrong with records that are missing."""
    kinds = {message.kind for message in history.messages if message.is_acknowledged}
    evidence = {
        "acknowledged plain message": Kind.PLAIN in kinds,
        "acknowledged keyed message": Kind.KEYED in kinds,
        "failed delivery": any(one.outcome is Outcome.FAILED for one in history.deliveries),
        "status": history.statuses,
        "view of a consumer group": history.groups,
        "timeline": history.timelines,
        "scrape of the metrics": history.metrics,
    }
    for name in (name for name, records in evidence.items() if not records):
        history.complain(f"the history has no {name}")


def play(stage: Stage, event: Event) -> None:
    history = stage.history
    step = Step(str(event))
    history.steps.append(step)
    pids = {number: node.broker_pids() for number, node in stage.cluster.nodes.items()}
    try:
        event.run(stage)
    finally:
        step.end()
    stage.surveyor.check_status()
    stage.in_each_application(release_stranded_messages)
    killing = (FaultKind.KILL, FaultKind.LOST_HOST, FaultKind.OUTAGE)
    killed = {
        node for one in history.faults if one.kind in killing and one.overlaps(step) for node in one.nodes
    }
    for number, node in stage.cluster.nodes.items():
        if number in pids and number not in killed and node.broker_pids() != pids[number]:
            history.complain(f"node {number} has restarted during {event}", Rule.RESTART)
