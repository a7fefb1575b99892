"""The judge of pace: sends succeed while nothing is broken, and rate limits hold."""

from collections.abc import Iterator

from deployed.history import Rule
from deployed.judges.ledger import Ledger
from deployed.judges.violation import Violation

# A client can need two renewals of its route to get over a fault.
RECOVERY_MS = 65_000
SEND_MS_MAX = 30_000
RATE_TOLERANCE = 0.1


def judge_sends(ledger: Ledger) -> Iterator[Violation]:
    """The sends before the first event warm the clients up, and do not count."""
    history = ledger.history
    if history.shares_machine or not history.steps:
        return
    for message in ledger.messages.values():
        if message.began_ms < history.steps[0].began_ms or ledger.faults_around(message, RECOVERY_MS):
            continue
        if message.errors:
            yield Violation(
                Rule.SEND, f"{message.client} fails with {message.errors[0]}", messages=(message,)
            )
        elif message.ended_ms - message.began_ms > SEND_MS_MAX:
            yield Violation(Rule.SEND, f"{message.client} stalls at {message.name}", messages=(message,))


def judge_limits(ledger: Ledger) -> Iterator[Violation]:
    for limit in ledger.history.limits:
        count = sum(
            one.group == limit.group and limit.covers(one.began_ms) for one in ledger.history.deliveries
        )
        rate = count * 1000 / (limit.ended_ms - limit.began_ms)
        if abs(rate - limit.per_second) > limit.per_second * RATE_TOLERANCE:
            text = f"{limit.group} gets {rate:.1f} messages a second under the limit {limit.per_second}"
            yield Violation(Rule.RATE, text, limit.group)
