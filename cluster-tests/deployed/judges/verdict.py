"""Runs all judges, and tells the violations with a known cause from the others."""

from deployed.history import Rule
from deployed.judges.advice import judge_advice
from deployed.judges.client_bugs import CLIENT_BUGS
from deployed.judges.expected import EXPECTED_FAULTS
from deployed.judges.ledger import Ledger
from deployed.judges.messages import judge_arrivals, judge_dead_letters, judge_deliveries
from deployed.judges.order import judge_order
from deployed.judges.pace import judge_limits, judge_sends
from deployed.judges.views import judge_views
from deployed.judges.violation import Violation

JUDGES = (
    judge_arrivals,
    judge_dead_letters,
    judge_deliveries,
    judge_order,
    judge_sends,
    judge_limits,
    judge_views,
    judge_advice,
)


def judge(ledger: Ledger) -> list[Violation]:
    history = ledger.history
    complaints = [
        one for one in history.complaints if not (one.rule is Rule.RESTART and history.shares_machine)
    ]
    violations = [Violation(complaint.rule, complaint.text) for complaint in complaints]
    return violations + [violation for one in JUDGES for violation in one(ledger)]


def known_cause(violation: Violation, ledger: Ledger, is_strict: bool = False) -> str:
    """Returns the client's bug or the expected fault behind a violation. A strict run expects no fault."""
    for bug in CLIENT_BUGS:
        if bug.signature and bug.signature(violation, ledger):
            return f"a bug of {bug.client}: {bug.reason}"
    for fault in () if is_strict else EXPECTED_FAULTS:
        if fault.signature(violation, ledger):
            return f"expected: {fault.reason}"
    return ""
