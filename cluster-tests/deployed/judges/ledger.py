"""Derives from a history what each consumer group is owed, and what it has got.

Only the applications' subscriptions decide what is owed. A base group and its lanes count as one.
"""

from collections import defaultdict
from collections.abc import Iterator
from functools import cached_property

from deployed.history import (
    Delivery,
    Fault,
    History,
    Instance,
    Kind,
    Layout,
    Message,
    Outcome,
    Span,
    Subscription,
)


class Ledger:
    """The indexes are built once, so a history that has grown needs a new ledger."""

    def __init__(self, history: History) -> None:
        self.history = history

    @cached_property
    def messages(self) -> dict[str, Message]:
        return {message.name: message for message in self.history.messages}

    @cached_property
    def instances(self) -> dict[str, Instance]:
        return {instance.name: instance for instance in self.history.instances}

    @cached_property
    def bases(self) -> list[str]:
        return sorted({subscription.base for subscription in self.history.subscriptions})

    @cached_property
    def _deliveries(self) -> dict[tuple[str, str], list[Delivery]]:
        index = defaultdict(list)
        for delivery in self.history.deliveries:
            index[delivery.base, delivery.message].append(delivery)
        return index

    def deliveries(self, base: str, message: Message) -> list[Delivery]:
        return self._deliveries.get((base, message.name), [])

    def successes(self, base: str, message: Message) -> list[Delivery]:
        return [one for one in self.deliveries(base, message) if one.outcome is Outcome.PROCESSED]

    def was_processed(self, base: str, message: Message, by_ms: int) -> bool:
        return any(one.ended_ms <= by_ms for one in self.successes(base, message))

    def is_dead(self, base: str, message: Message) -> bool:
        return message.name in self.history.dead_letters.get(base, [])

    def is_skipped(self, base: str, message: Message) -> bool:
        return any(skip.base == base and message.name in skip.messages for skip in self.history.skips)

    def wishes(self, base: str, message: Message) -> list[Subscription]:
        """Returns the subscriptions that have wanted the message throughout its send."""
        return [
            wish
            for wish in self.history.subscriptions
            if wish.base == base
            and wish.matches(message)
            and wish.covers(message.began_ms)
            and wish.covers(message.ended_ms)
        ]

    def is_owed(self, base: str, message: Message) -> bool:
        is_visible = message.is_acknowledged and message.kind is not Kind.ROLLED_BACK
        return is_visible and bool(self.wishes(base, message))

    def unfinished(self, base: str) -> Iterator[Message]:
        """Yields the owed messages that are neither processed nor dead letters."""
        for message in self.messages.values():
            if not self.successes(base, message) and self.is_owed(base, message):
                if not self.is_dead(base, message):
                    yield message

    def base_of(self, group: str) -> str:
        return next((lane.base for lane in self.history.lanes if lane.name == group), group)

    def layout_at(self, at_ms: int) -> Layout:
        return [layout for layout in self.history.layouts if layout.at_ms <= at_ms][-1]

    def faults_around(self, span: Span, aftermath_ms: int = 0) -> list[Fault]:
        return [fault for fault in self.history.faults if fault.overlaps(span, aftermath_ms)]

    def is_on_several_brokers(self, topic: str, span: Span) -> bool:
        """Returns true if a topic that began on one broker group was on several within the span."""
        changes = [change for change in self.history.queue_changes if change.topic == topic]
        earlier = [change for change in changes if change.ended_ms < span.began_ms]
        shapes = [change.brokers_after for change in earlier[-1:]]
        for change in (change for change in changes if change.overlaps(span)):
            shapes += [change.brokers_before, change.brokers_after]
        return any(len(brokers) > 1 for brokers in shapes)


def span_of(*parts: Span) -> Span:
    return Span(began_ms=min(part.began_ms for part in parts), ended_ms=max(part.ended_ms for part in parts))
