"""Tests the judges of views and of advice."""

from deployed.console import filling
from deployed.history import (
    FaultKind,
    Finding,
    GroupView,
    Member,
    MetricsView,
    Outcome,
    Pause,
    Phase,
    Rule,
    Skip,
    StatusView,
    TimelineView,
)
from deployed.shop import ORDERS
from deployed.tests.story import BASE, Story, during

AT_MS = 50_000


class Moment(Story):
    def test_view_is_outside_the_pauses_right_before_and_after_it(self) -> None:
        before, view = Pause([BASE]), MetricsView(vantage="nodes")
        before.end()
        with filling(view):
            pass
        after = Pause([BASE])
        self.assertEqual([before.covers(view.at_ms), after.covers(view.at_ms)], [False, False])


class Status(Story):
    def show(
        self, *findings: Finding, at_node: int = 2, absent: int = 0, phase: Phase = Phase.SETTLED
    ) -> None:
        members = [
            Member(broker, node, "absent" if node == absent else "leader" if node == 3 else "follower")
            for broker, nodes in self.history.layouts[0].replicas.items()
            for node in nodes
        ]
        view = StatusView(at_node, members, list(findings), vantage="node", at_ms=AT_MS, phase=phase)
        self.history.statuses = [view]

    def test_healthy_cluster_has_no_finding(self) -> None:
        self.show()
        self.assert_verdict()
        self.show(Finding("a: The log of node 1 has 1 corrupt part."))
        self.assert_verdict(Rule.FALSE_FINDING)

    def test_quiet_consumer_group_has_only_findings_with_a_cause(self) -> None:
        self.show(Finding("1 dead letter", group=BASE, next_step="list_dead_letters"), phase=Phase.QUIET)
        self.assert_verdict(Rule.FALSE_FINDING)
        self.history.dead_letters[BASE] = ["m0"]
        self.assert_verdict()

    def test_invented_down_node_is_a_fault_at_every_node(self) -> None:
        self.show(Finding("a: Node 1 is down."), at_node=4, absent=1)
        self.assert_verdict(Rule.MEMBERS, Rule.FALSE_FINDING)
        self.history.has_balancer = True
        self.assert_verdict(Rule.MEMBERS, Rule.FALSE_FINDING)
        self.history.statuses[0].node = 2
        self.assert_verdict(Rule.MEMBERS, Rule.FALSE_FINDING)

    def test_lost_host_has_to_be_shown_and_named(self) -> None:
        self.fault(FaultKind.LOST_HOST, [1], 40, 60)
        self.show(Finding("a: Node 10 is down."))
        self.assert_verdict(Rule.MEMBERS, Rule.MISSING_FINDING, Rule.FALSE_FINDING)
        self.show(Finding("a: Node 1 is down."), absent=1)
        self.assert_verdict()

    def test_dead_node_without_a_replica_has_to_be_named(self) -> None:
        self.fault(FaultKind.LOST_HOST, [5], 40, 60)
        self.show()
        self.assert_verdict(Rule.MISSING_FINDING)

    def test_full_disk_has_to_be_named(self) -> None:
        self.fault(FaultKind.FULL_DISK, [1], 40, 60)
        self.show(Finding("a: The disk of node 1 is 87 % full."))
        self.assert_verdict(Rule.MISSING_FINDING)
        self.show(Finding("a: The disk of node 1 is full."))
        self.assert_verdict()

    def test_hanging_listener_has_to_be_named(self) -> None:
        message = self.send(1)
        self.deliver(message, 2, Outcome.NONE)
        self.deliver(message, 60)
        self.show()
        self.assert_verdict(Rule.MISSING_FINDING)
        self.show(Finding("It is behind.", group=BASE))
        self.assert_verdict()


class Figures(Story):
    def setUp(self) -> None:
        super().setUp()
        self.history.pauses.append(Pause([BASE], **during(40, 55)))
        self.done, self.waiting = self.send(1), self.send(45)
        self.deliver(self.done, 2)
        self.deliver(self.waiting, 60)

    def test_lag_is_the_number_of_waiting_messages(self) -> None:
        for lag, rules in ((0, [Rule.FIGURE]), (1, []), (2, [Rule.FIGURE])):
            self.history.groups = [GroupView(BASE, lag, 1, vantage="node", at_ms=AT_MS, phase=Phase.QUIET)]
            self.assert_verdict(*rules)

    def test_metrics_count_leaders_lag_and_sends(self) -> None:
        def scrape(at_ms: int, lag: int, stored: int) -> MetricsView:
            figures = {"a": 1, "b": 1}, {BASE: lag}, {ORDERS: stored}
            return MetricsView(*figures, vantage="metrics", at_ms=at_ms, phase=Phase.QUIET)

        self.history.metrics = [scrape(30_000, 0, 7), scrape(AT_MS, 1, 8)]
        self.assert_verdict()
        self.history.metrics[1] = scrape(AT_MS, 0, 9)
        self.history.metrics[1].leaders["a"] = 2
        self.assert_verdict(Rule.FIGURE, Rule.FIGURE, Rule.FIGURE)

    def trace(self, name: str, state: str) -> None:
        self.history.timelines = [
            TimelineView(name, {BASE: state}, vantage="node", at_ms=AT_MS, phase=Phase.QUIET)
        ]

    def test_timeline_shows_the_true_state(self) -> None:
        for message, right, wrong in (
            (self.done, "consumed", "waiting"),
            (self.waiting, "waiting", "consumed"),
        ):
            self.trace(message.name, right)
            self.assert_verdict()
            self.trace(message.name, wrong)
            self.assert_verdict(Rule.TIMELINE)

    def test_skipped_message_is_not_consumed(self) -> None:
        skipped = self.send(5)
        self.history.skips.append(Skip(BASE, 1, [skipped.name]))
        self.trace(skipped.name, "consumed")
        self.assert_verdict(Rule.TIMELINE)


class Advice(Story):
    def advise(self, remedy: str, message: str = "") -> None:
        finding = Finding("It is behind.", remedy, BASE, message=message)
        self.history.groups = [GroupView(BASE, findings=[finding], vantage="node", at_ms=AT_MS)]

    def test_healthy_message_must_not_be_skipped(self) -> None:
        message = self.send(1)
        self.deliver(message, 70)
        self.advise("Look at it with `raftmq message show`.", message.name)
        self.assert_verdict()
        self.advise("Run `raftmq message skip`.", message.name)
        self.assert_verdict(Rule.ADVICE)
        self.fault(FaultKind.OUTAGE, [1, 2], 10, 60)
        self.assert_verdict(Rule.ADVICE)
        self.advise("Run `raftmq group discard-deferred`.")
        self.assert_verdict(Rule.ADVICE)

    def test_message_that_hangs_its_listener_may_be_skipped(self) -> None:
        message = self.send(1)
        self.deliver(message, 2, Outcome.NONE)
        self.deliver(message, 70)
        self.advise("Run `raftmq message skip`.", message.name)
        self.assert_verdict()

    def test_deferred_message_may_be_discarded_only_while_nobody_wants_it(self) -> None:
        self.subscribe(BASE, ["gift"], 0, 10)
        self.deliver(self.send(1, tag="gift"), 70)
        self.advise("Run `raftmq group discard-deferred`.")
        self.assert_verdict()
        self.subscribe(BASE, ["gift"], 40)
        self.assert_verdict(Rule.ADVICE)

    def test_discard_may_count_only_the_messages_of_a_version_that_has_gone(self) -> None:
        self.subscribe(BASE, ["gift"], 0, 10)
        for tag in ("gift", "paid"):
            self.deliver(self.send(1, tag=tag), 70)
        for text, rules in (("has 1 deferred message", []), ("has 2 deferred messages", [Rule.ADVICE])):
            self.advise("Run `raftmq group discard-deferred`.")
            self.history.groups[0].findings[0].text = text
            self.assert_verdict(*rules)
