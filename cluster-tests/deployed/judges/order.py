"""The judge of order: a message group is processed as it was sent, wherever the manual promises that.

Only the first success of each message counts, because any message can arrive twice.
"""

from collections import defaultdict
from collections.abc import Iterator

from deployed.clients import CLIENTS
from deployed.history import FaultKind, Message, Outcome, QueueChange, Rule
from deployed.judges.ledger import Ledger, span_of
from deployed.judges.violation import Violation

# A producer keeps a route for 30 s, and a name server needs a moment to learn the next one.
ROUTE_MS = 35_000
# These faults can take a broker group out of a producer's route.
ROUTE_FAULTS = (FaultKind.OUTAGE, FaultKind.PARTITION)
# The manual says that the two marks of a change are about 40 seconds apart.
SWITCH_MS_MAX = 50_000


def judge_order(ledger: Ledger) -> Iterator[Violation]:
    for base in ledger.bases:
        for older, newer in swaps(ledger, base):
            if not is_allowed(ledger, older, newer):
                text = f"{base} has processed {newer.name} before {older.name} of {older.message_group}"
                yield Violation(Rule.ORDER, text, base, (older, newer))
    for change in ledger.history.queue_changes:
        if (length_ms := change.inner.ended_ms - change.inner.began_ms) > SWITCH_MS_MAX:
            yield Violation(Rule.OPERATION, f"the marks of {change.topic} are {length_ms // 1000} s apart")


def swaps(ledger: Ledger, base: str) -> Iterator[tuple[Message, Message]]:
    """Yields each pair of an older and a newer message that the consumer group has processed in reverse."""
    successes = [
        one for one in ledger.history.deliveries if one.base == base and one.outcome is Outcome.PROCESSED
    ]
    processed: dict[str, list[Message]] = defaultdict(list)
    for name in dict.fromkeys(one.message for one in sorted(successes, key=lambda one: one.ended_ms)):
        message = ledger.messages.get(name)
        if message and message.message_group and message.is_acknowledged:
            before = processed[message.message_group]
            yield from ((message, newer) for newer in before if newer.began_ms > message.ended_ms)
            before.append(message)


def is_allowed(ledger: Ledger, older: Message, newer: Message) -> bool:
    """Follows "What can break the order" in docs/develop/order.md."""
    if CLIENTS[older.client].is_grpc and CLIENTS[newer.client].is_grpc:
        return False
    if any(allows_swap(change, older, newer) for change in ledger.history.queue_changes):
        return True
    sends = span_of(older, newer)
    loses_broker = any(fault.kind in ROUTE_FAULTS for fault in ledger.faults_around(sends, ROUTE_MS))
    return loses_broker and ledger.is_on_several_brokers(older.topic, sends)


def allows_swap(change: QueueChange, older: Message, newer: Message) -> bool:
    """Follows "How the order is kept" in docs/operate/scaling.md."""
    if change.topic != older.topic or not (change.outer.overlaps(older) and change.outer.overlaps(newer)):
        return False
    counts = {len(change.brokers_before), len(change.brokers_after)}
    if counts == {1}:
        return False
    return older.client != newer.client if counts == {1, 2} else True
