"""Writes small histories for the tests. Times are in seconds."""

import unittest
from typing import Any

from deployed.history import (
    NEVER,
    Delivery,
    Fault,
    FaultKind,
    History,
    Instance,
    Layout,
    Message,
    Outcome,
    Rule,
    Subscription,
)
from deployed.judges.ledger import Ledger
from deployed.judges.verdict import judge, known_cause
from deployed.shop import ORDERS, PAID, PARCELS, TAGS

BASE = "billing"
LANE = "canary"


def during(began: float, ended: float | None = None) -> dict[str, Any]:
    return {"began_ms": int(began * 1000), "ended_ms": NEVER if ended is None else int(ended * 1000)}


class Story(unittest.TestCase):
    """Begins with two broker groups on five nodes, and a consumer group that wants the paid orders."""

    def setUp(self) -> None:
        self.history = History()
        self.history.layouts.append(Layout(0, [1, 2, 3, 4, 5], {"a": [1, 2, 3], "b": [2, 3, 4]}))
        self.subscribe(BASE, [PAID], 0)
        self.run_instance(BASE, "java-remoting")

    def run_instance(self, group: str, client: str) -> Instance:
        instance = Instance(
            group, client, group, BASE, {ORDERS: list(TAGS), PARCELS: list(TAGS)}, **during(0)
        )
        self.history.instances = [*(one for one in self.history.instances if one.name != group), instance]
        return instance

    def subscribe(self, group: str, tags: list[str], began: float, ended: float | None = None) -> None:
        self.history.subscriptions.append(Subscription(group, BASE, ORDERS, tags, **during(began, ended)))

    def send(self, at: float, **fields: Any) -> Message:
        defaults = {"client": "java-remoting", "topic": ORDERS, "tag": PAID, "is_acknowledged": True}
        message = Message(f"m{len(self.history.messages)}", **during(at, at + 0.1), **{**defaults, **fields})
        self.history.messages.append(message)
        return message

    def deliver(
        self, message: Message, at: float, outcome: Outcome = Outcome.PROCESSED, group: str = BASE
    ) -> None:
        span = during(at, None if outcome is Outcome.NONE else at)
        self.history.deliveries.append(Delivery(message.name, group, group, BASE, outcome, **span))

    def fault(self, kind: FaultKind, nodes: list[int], began: float, ended: float) -> None:
        self.history.faults.append(Fault(kind, nodes, **during(began, ended)))

    def assert_verdict(self, *rules: Rule, cause: str = "") -> None:
        """Requires exactly these violations, each with a known cause that has this text, or without one."""
        ledger = Ledger(self.history)
        violations = judge(ledger)
        self.assertEqual([violation.rule for violation in violations], list(rules), violations)
        for violation in violations:
            known = known_cause(violation, ledger)
            self.assertTrue(cause in known if cause else not known, f"{violation.text}: {known!r}")
