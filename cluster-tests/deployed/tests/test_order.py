"""Tests the judge of order against the promises of the manual."""

from deployed.history import FaultKind, Outcome, QueueChange, Rule, Span
from deployed.shop import PARCELS
from deployed.tests.story import BASE, Story, during


class Order(Story):
    def swap(self, at: float, first: str = "java-remoting", second: str = "java-remoting") -> None:
        self.history.messages, self.history.deliveries = [], []
        older = self.send(at, topic=PARCELS, message_group="k", client=first)
        newer = self.send(at + 1, topic=PARCELS, message_group="k", client=second)
        self.deliver(newer, at + 2)
        self.deliver(older, at + 3)

    def change(self, before: str, after: str) -> None:
        """Records a change from 100 s to 200 s, with marks at 150 s and 190 s. Letters name broker groups."""
        marks = Span(**during(150, 190))
        change = QueueChange(PARCELS, list(before), list(after), marks, marks, **during(100, 200))
        self.history.queue_changes = [change]

    def test_only_first_successes_within_one_message_group_count(self) -> None:
        first, other, second = (
            self.send(at, topic=PARCELS, message_group=key) for at, key in enumerate("klk")
        )
        self.deliver(other, 5)
        self.deliver(second, 6, Outcome.FAILED)
        for at, message in enumerate((first, second, first), 7):
            self.deliver(message, at)
        self.assert_verdict()
        self.swap(1)
        self.assert_verdict(Rule.ORDER)

    def test_change_on_one_broker_group_allows_no_swap(self) -> None:
        self.change("a", "a")
        self.swap(160, second="go-remoting")
        self.assert_verdict(Rule.ORDER)

    def test_spread_to_two_broker_groups_keeps_each_producers_order(self) -> None:
        self.change("a", "ab")
        self.swap(160, "java-remoting", "go-remoting")
        self.assert_verdict()
        self.swap(160)
        self.assert_verdict(Rule.ORDER)

    def test_several_broker_groups_allow_swaps_only_between_the_marks(self) -> None:
        self.change("ab", "abc")
        self.swap(160)
        self.assert_verdict()
        self.swap(149)
        self.assert_verdict(Rule.ORDER)

    def test_outage_allows_swaps_only_on_several_broker_groups(self) -> None:
        self.fault(FaultKind.OUTAGE, [1, 2], 300, 340)
        self.swap(310)
        self.assert_verdict(Rule.ORDER)
        self.change("a", "ab")
        self.assert_verdict()

    def test_nothing_allows_a_swap_between_grpc_producers(self) -> None:
        self.change("ab", "abc")
        self.fault(FaultKind.OUTAGE, [1, 2], 150, 190)
        self.swap(160, "go-grpc", "python-grpc")
        self.assert_verdict(Rule.ORDER)

    def test_no_consumer_may_overtake_a_failed_message(self) -> None:
        self.swap(10)
        self.run_instance(BASE, "go-grpc")
        self.deliver(self.history.messages[0], 11.5, Outcome.FAILED)
        self.assert_verdict(Rule.ORDER)
