"""The judge of messages: each consumer group gets all that it is owed, and nothing that it must not get."""

from collections.abc import Iterator

from deployed.history import Delivery, Kind, Lane, Message, Outcome, Rule, Span
from deployed.judges.ledger import Ledger
from deployed.judges.violation import Violation

# A client commits every five seconds, and only up to the oldest message whose listener still works.
COMMIT_MS = 12_000
# A message has used up its attempts this long after it was due.
ATTEMPTS_MS = 60_000


def judge_arrivals(ledger: Ledger) -> Iterator[Violation]:
    """Yields the violations that a later delivery could still mend."""
    for base in ledger.bases:
        yield from losses(ledger, base)
    yield from missed_repeats(ledger)


def losses(ledger: Ledger, base: str) -> Iterator[Violation]:
    unfinished = list(ledger.unfinished(base))
    announced: set[str] = set()
    for skip in (skip for skip in ledger.history.skips if skip.base == base):
        names = {message.name for message in unfinished}.intersection(skip.messages)
        if len(names) <= skip.count:
            announced |= names
    for message in unfinished:
        if message.name not in announced:
            text = f"{message.name} is neither processed by {base} nor one of its dead letters"
            yield Violation(Rule.LOST, text, base, (message,))


def missed_repeats(ledger: Ledger) -> Iterator[Violation]:
    for rewind in ledger.history.rewinds:
        base = rewind.base
        for message in ledger.messages.values():
            is_within = rewind.to_ms < message.began_ms and message.ended_ms < rewind.began_ms
            if not (is_within and message.topic == rewind.topic and ledger.is_owed(base, message)):
                continue
            came_again = any(one.began_ms >= rewind.began_ms for one in ledger.deliveries(base, message))
            if not came_again and not ledger.is_skipped(base, message):
                yield Violation(
                    Rule.NOT_REPEATED, f"{base} has not got {message.name} again", base, (message,)
                )


def judge_dead_letters(ledger: Ledger) -> Iterator[Violation]:
    """A fault or a consumer's end can use up the attempts of a message that no listener has seen."""
    for base, names in ledger.history.dead_letters.items():
        ends = [one.ended_ms for one in ledger.history.instances if one.base == base]
        for message in filter(None, map(ledger.messages.get, names)):
            life = Span(began_ms=message.began_ms, ended_ms=message.ended_ms + message.delay_ms + ATTEMPTS_MS)
            has_failed = any(one.outcome is not Outcome.PROCESSED for one in ledger.deliveries(base, message))
            is_interrupted = ledger.faults_around(life, ATTEMPTS_MS) or any(map(life.covers, ends))
            if not has_failed and not is_interrupted:
                text = f"{message.name} is a dead letter of {base}, although no listener has failed it"
                yield Violation(Rule.UNTRIED, text, base, (message,))


def judge_deliveries(ledger: Ledger) -> Iterator[Violation]:
    for delivery in ledger.history.deliveries:
        got = f"{delivery.instance} got {delivery.message}"
        if not (message := ledger.messages.get(delivery.message)):
            yield Violation(Rule.UNWANTED, f"{got}, which no producer has sent", delivery.base)
            continue
        if objection := objection_to(ledger, delivery, message):
            yield Violation(Rule.UNWANTED, f"{got}, {objection}", delivery.base, (message,))
        if (early_ms := message.began_ms + message.delay_ms - delivery.began_ms) > 0:
            yield Violation(Rule.EARLY, f"{got} {early_ms} ms early", delivery.base, (message,))
    for lane in ledger.history.lanes:
        yield from double_deliveries(ledger, lane)


def objection_to(ledger: Ledger, delivery: Delivery, message: Message) -> str:
    instance = ledger.instances[delivery.instance]
    if message.kind is Kind.ROLLED_BACK:
        return "whose transaction was rolled back"
    if message.tag not in instance.filters.get(message.topic, []):
        return "which its filters exclude"
    if delivery.began_ms > instance.drained_ms:
        return "after it was listed as drained"
    return ""


def double_deliveries(ledger: Ledger, lane: Lane) -> Iterator[Violation]:
    """A base group may get a message of its lane only if the lane had not committed it at its end."""
    rewinds = [rewind for rewind in ledger.history.rewinds if rewind.base == lane.base]
    for message in ledger.messages.values():
        deliveries = ledger.deliveries(lane.base, message)
        in_lane = [one for one in deliveries if one.group == lane.name]
        in_base = [
            one
            for one in deliveries
            if one.group == lane.base
            and not any(message.began_ms < rewind.began_ms <= one.began_ms for rewind in rewinds)
        ]
        if not in_lane or not in_base:
            continue
        last = in_lane[-1]
        is_committed = last.outcome is Outcome.PROCESSED and last.ended_ms + COMMIT_MS < lane.ending_ms
        is_committed &= not ledger.faults_around(Span(began_ms=message.began_ms, ended_ms=lane.ended_ms))
        if is_committed or in_base[0].began_ms < lane.ending_ms:
            yield Violation(Rule.BOTH_SIDES, f"{lane.name} shares {message.name}", lane.base, (message,))
