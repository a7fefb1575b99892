"""The judge of advice: no finding advises skipping or discarding a message that would have arrived.

No operator of a run follows such advice. So the later history shows what the advice would have lost.
"""

import re
from collections.abc import Iterator

from deployed.history import Finding, GroupView, Message, Outcome, Rule, StatusView, View
from deployed.judges.ledger import Ledger
from deployed.judges.violation import Violation

LOSSY_ADVICE = re.compile(r"message skip|offset reset|discard-deferred|group acknowledge|offset delete")
# A listener that has held a message for this long is the true cause of a lag.
HANG_MS = 20_000


def judge_advice(ledger: Ledger) -> Iterator[Violation]:
    views: list[StatusView | GroupView] = [*ledger.history.statuses, *ledger.history.groups]
    for view in views:
        for finding in view.findings:
            if LOSSY_ADVICE.search(finding.remedy) and (message := endangered(ledger, view, finding)):
                text = f"at {view.vantage}: {finding.text} {finding.remedy}"
                yield Violation(Rule.ADVICE, text, ledger.base_of(finding.group), (message,), view, finding)


def endangered(ledger: Ledger, view: View, finding: Finding) -> Message | None:
    """Returns a message that the advice would have lost. Advice without a message aims at the whole lag."""
    base = ledger.base_of(finding.group)
    # A discard loses only deferred messages, and it is right for those that nobody wants any more.
    deferred = re.search(r"has ([\d,]+) deferred message", finding.text)
    if deferred and int(deferred[1].replace(",", "")) <= count_abandoned(ledger, view, base):
        return None
    for message in ledger.messages.values():
        if finding.message not in ("", message.name) or message.began_ms > view.at_ms:
            continue
        if arrives_unaided(ledger, view, base, message, is_named=bool(finding.message)):
            return message
    return None


def is_wanted(ledger: Ledger, view: View, base: str, message: Message) -> bool:
    return any(
        wish.base == base and wish.matches(message) and wish.covers(view.at_ms)
        for wish in ledger.history.subscriptions
    )


def count_abandoned(ledger: Ledger, view: View, base: str) -> int:
    """Counts the unprocessed messages that only an earlier version has subscribed to."""
    wishes = [one for one in ledger.history.subscriptions if one.base == base and one.ended_ms < view.at_ms]
    return sum(
        message.began_ms <= view.at_ms
        and any(wish.matches(message) for wish in wishes)
        and not is_wanted(ledger, view, base, message)
        and not ledger.was_processed(base, message, view.at_ms)
        for message in ledger.messages.values()
    )


def arrives_unaided(ledger: Ledger, view: View, base: str, message: Message, is_named: bool) -> bool:
    deliveries = ledger.deliveries(base, message)
    if any(one.outcome is Outcome.NONE and one.began_ms + HANG_MS < view.at_ms for one in deliveries):
        return False
    # A named message is healthy even if only its commit is missing.
    is_pending = is_named or not ledger.was_processed(base, message, view.at_ms)
    # A message that needs another deployment does not arrive by itself.
    return is_pending and is_wanted(ledger, view, base, message) and bool(ledger.successes(base, message))
