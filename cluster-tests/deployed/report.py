"""Prints the verdict on a history, with the fate of each affected message."""

from collections import Counter, defaultdict
from collections.abc import Iterator

from deployed.history import NEVER, History, Message, Span
from deployed.judges.ledger import Ledger
from deployed.judges.verdict import judge, known_cause
from deployed.judges.violation import Violation

EXAMPLES_MAX = 3
DELIVERIES_MAX = 8


class Report:
    def __init__(self, history: History, is_strict: bool) -> None:
        self.history = history
        self.ledger = Ledger(history)
        self.zero_ms = history.layouts[0].at_ms
        self.known: dict[str, list[Violation]] = defaultdict(list)
        self.failures: dict[str, list[Violation]] = defaultdict(list)
        for violation in judge(self.ledger):
            if cause := known_cause(violation, self.ledger, is_strict):
                self.known[cause].append(violation)
            else:
                self.failures[violation.rule].append(violation)

    def time(self, at_ms: int) -> str:
        return "the end" if at_ms == NEVER else f"{max(0, at_ms - self.zero_ms) / 1000:.1f} s"

    def span(self, span: Span) -> str:
        return f"{self.time(span.began_ms)} to {self.time(span.ended_ms)}"

    def lines(self) -> Iterator[str]:
        yield self.totals()
        for cause, violations in self.known.items():
            yield f"{cause} ({len(violations)} times, such as: {violations[0].text[:200]})"
        if self.failures:
            yield from self.events()
        for rule, violations in self.failures.items():
            bases = Counter(violation.base for violation in violations if violation.base)
            shares = "".join(f", {count} in {base}" for base, count in bases.items())
            yield f"FAILED: {rule} ({len(violations)} times{shares})"
            for violation in violations[:EXAMPLES_MAX]:
                yield from self.explain(violation)

    def totals(self) -> str:
        history = self.history
        acknowledged = sum(message.is_acknowledged for message in history.messages)
        views = len(history.statuses) + len(history.groups) + len(history.timelines) + len(history.metrics)
        return (
            f"{acknowledged} of {len(history.messages)} messages acknowledged, {len(history.deliveries)} "
            f"deliveries, {sum(map(len, history.dead_letters.values()))} dead letters, {views} views"
        )

    def events(self) -> Iterator[str]:
        history = self.history
        entries: list[tuple[Span, str]] = [(step, step.text) for step in history.steps]
        entries += [(fault, f"  {fault.kind}, nodes {fault.nodes}") for fault in history.faults]
        entries += [(one.outer, f"  producers of {one.topic} switch queues") for one in history.queue_changes]
        yield "events:"
        for span, text in sorted(entries, key=lambda entry: entry[0].began_ms):
            yield f"  {self.span(span):>20}  {text}"

    def explain(self, violation: Violation) -> Iterator[str]:
        yield f"  {self.time(violation.view.at_ms) + ' ' if violation.view else ''}{violation.text}"
        for message in violation.messages:
            yield from (f"    {line}" for line in self.fate(violation.base, message))

    def fate(self, base: str, message: Message) -> Iterator[str]:
        result = "acknowledged" if message.is_acknowledged else "not acknowledged"
        yield (
            f"{message.name} ({message.kind}, {message.behaviour}, tag {message.tag}) was sent to "
            f"{message.topic} by {message.client} from {self.span(message)}, and {result}"
        )
        for wish in self.ledger.wishes(base, message):
            yield f"  {wish.group} has subscribed to it from {self.span(wish)}"
        deliveries = self.ledger.deliveries(base, message)
        for delivery in deliveries[:DELIVERIES_MAX]:
            yield f"  {delivery.instance} had it from {self.span(delivery)}: {delivery.outcome}"
        if base and not deliveries:
            yield f"  no listener of {base} has got it"
        if self.ledger.is_dead(base, message):
            yield f"  it is a dead letter of {base}"
