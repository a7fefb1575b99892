"""The product's known faults, which a run reports without failing.

An entry describes one cause as narrowly as the history allows. Delete it together with its fault.
"""

import re
from dataclasses import dataclass

from deployed.history import FaultKind, Rule, StatusView, TimelineView
from deployed.judges.ledger import Ledger
from deployed.judges.violation import Signature, Violation

# Consumers can need this long to catch up after a fault.
CATCH_UP_MS = 60_000


@dataclass(frozen=True)
class ExpectedFault:
    reason: str
    signature: Signature


def foreign_brokers(violation: Violation, ledger: Ledger) -> set[str]:
    """Returns the broker groups of a wrong status, unless the answering node has a replica of one of them."""
    view = violation.view
    if not isinstance(view, StatusView) or view.error:
        return set()
    replicas = ledger.layout_at(view.at_ms).replicas
    if violation.rule is Rule.FALSE_FINDING and not violation.base:
        brokers = {broker for broker in replicas if broker in violation.text}
    else:
        brokers = {
            name for name, nodes in replicas.items() if name == violation.broker or violation.node in nodes
        }
    return set() if any(view.node in replicas[broker] for broker in brokers) else brokers


def balancer_hides_members(violation: Violation, ledger: Ledger) -> bool:
    if violation.finding and not re.search(r"Node \d+ (is down|does not report)", violation.finding.text):
        return False
    members = violation.view.members if isinstance(violation.view, StatusView) else []
    if sum(member.broker == violation.broker and member.state == "leader" for member in members) > 1:
        return False
    return ledger.history.has_balancer and bool(foreign_brokers(violation, ledger))


def slow_answer_counts_as_none(violation: Violation, ledger: Ledger) -> bool:
    view = violation.view
    if not isinstance(view, StatusView) or (violation.finding and "No member" not in violation.text):
        return False
    brokers = foreign_brokers(violation, ledger)
    return bool(brokers) and not any(member.broker in brokers for member in view.members)


def slow_answer_hides_group(violation: Violation, _: Ledger) -> bool:
    view = violation.view
    if violation.rule is not Rule.MISSING_FINDING or not violation.base or not isinstance(view, StatusView):
        return False
    return any("may leave out problems of consumer groups" in warning for warning in view.warnings)


def dead_node_without_replica_is_silent(violation: Violation, ledger: Ledger) -> bool:
    if violation.rule is not Rule.MISSING_FINDING or not violation.node or not violation.view:
        return False
    return all(
        violation.node not in nodes for nodes in ledger.layout_at(violation.view.at_ms).replicas.values()
    )


def outage_is_blamed_on_message(violation: Violation, ledger: Ledger) -> bool:
    view = violation.view
    return (
        violation.rule is Rule.ADVICE
        and "message skip" in violation.text
        and view is not None
        and any(
            fault.kind is FaultKind.OUTAGE and fault.covers(view.at_ms, CATCH_UP_MS)
            for fault in ledger.history.faults
        )
    )


def old_message_counts_as_blocking(violation: Violation, _: Ledger) -> bool:
    return violation.rule is Rule.ADVICE and "There are three possible causes" in violation.text


def remedy_offers_skip(violation: Violation, _: Ledger) -> bool:
    return violation.rule is Rule.ADVICE and "add consumers or threads, or skip" in violation.text


def passed_message_counts_as_consumed(violation: Violation, ledger: Ledger) -> bool:
    view, base = violation.view, violation.base
    if violation.rule is not Rule.TIMELINE or not isinstance(view, TimelineView):
        return False
    message = violation.messages[0]
    is_passed = ledger.is_skipped(base, message) or not ledger.is_owed(base, message)
    return is_passed and view.states.get(base) == "consumed" and not ledger.deliveries(base, message)


EXPECTED_FAULTS = (
    ExpectedFault(
        "A node without a replica waits only 100 ms for a broker group.", slow_answer_counts_as_none
    ),
    ExpectedFault("After 100 ms, `status` leaves out the consumer groups.", slow_answer_hides_group),
    ExpectedFault("Behind a balancer, a node without a replica invents down nodes.", balancer_hides_members),
    ExpectedFault("No finding names a dead node that has no replica.", dead_node_without_replica_is_silent),
    ExpectedFault(
        "An outage is blamed on a message, which the console advises to skip.", outage_is_blamed_on_message
    ),
    ExpectedFault(
        "The finding with three possible causes advises a skip from a message's age alone.",
        old_message_counts_as_blocking,
    ),
    ExpectedFault(
        "The remedy for a lag in most queues offers a skip without evidence against other causes.",
        remedy_offers_skip,
    ),
    ExpectedFault(
        "A timeline calls a skipped or filtered message consumed.", passed_message_counts_as_consumed
    ),
)
