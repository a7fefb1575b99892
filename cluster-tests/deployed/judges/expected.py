"""The product's known faults, which a run reports without failing.

An entry describes one cause as narrowly as the history allows. Delete it together with its fault.
"""

from dataclasses import dataclass

from deployed.history import Rule, TimelineView
from deployed.judges.ledger import Ledger
from deployed.judges.violation import Signature, Violation


@dataclass(frozen=True)
class ExpectedFault:
    reason: str
    signature: Signature


def passed_message_counts_as_consumed(violation: Violation, ledger: Ledger) -> bool:
    view, base = violation.view, violation.base
    if violation.rule is not Rule.TIMELINE or not isinstance(view, TimelineView):
        return False
    message = violation.messages[0]
    is_passed = ledger.is_skipped(base, message) or not ledger.is_owed(base, message)
    return is_passed and view.states.get(base) == "consumed" and not ledger.deliveries(base, message)


EXPECTED_FAULTS = (
    ExpectedFault(
        "A timeline calls a skipped or filtered message consumed.", passed_message_counts_as_consumed
    ),
)
