"""The judge of views: once the cluster has settled, what it shows agrees with the history."""

import re
from collections.abc import Iterator
from dataclasses import replace

from deployed.history import (
    FaultKind,
    Finding,
    GroupView,
    Message,
    MetricsView,
    Outcome,
    Phase,
    Rule,
    Span,
    StatusView,
    TimelineView,
    View,
)
from deployed.judges.ledger import Ledger
from deployed.judges.violation import Violation
from deployed.shop import ORDERS

# The console reports a consumer group that is 30 s behind.
HANG_NOTICE_MS = 35_000
DOWN_KINDS = (FaultKind.LOST_HOST, FaultKind.PARTITION, FaultKind.OUTAGE)
SERVING_STATES = ("leader", "follower")


def judge_views(ledger: Ledger) -> Iterator[Violation]:
    history = ledger.history
    for view in (*history.statuses, *history.groups, *history.timelines, *history.metrics):
        if view.phase is not Phase.MOVING:
            yield from judge_view(ledger, view)


def judge_view(ledger: Ledger, view: View) -> Iterator[Violation]:
    for violation in contradictions(ledger, view):
        yield replace(violation, text=f"at {view.vantage}: {violation.text}", view=view)


def contradictions(ledger: Ledger, view: View) -> Iterator[Violation]:
    if view.error:
        yield Violation(Rule.NO_ANSWER, view.error)
    elif isinstance(view, StatusView):
        yield from judge_members(ledger, view)
        yield from unnamed_machines(ledger, view)
        yield from unnamed_groups(ledger, view)
        yield from false_findings(ledger, view, view.findings)
    elif isinstance(view, GroupView):
        yield from judge_group(ledger, view)
        yield from false_findings(ledger, view, view.findings)
    elif isinstance(view, TimelineView):
        yield from judge_timeline(ledger, view)
    elif isinstance(view, MetricsView):
        yield from judge_metrics(ledger, view)


def nodes_with(ledger: Ledger, view: View, *kinds: FaultKind) -> set[int]:
    faults = [fault for fault in ledger.history.faults if fault.kind in kinds and fault.covers(view.at_ms)]
    return {node for fault in faults for node in fault.nodes}


def has_majority(replicas: list[int], down: set[int]) -> bool:
    return 2 * len(set(replicas) - down) > len(replicas)


def judge_members(ledger: Ledger, view: StatusView) -> Iterator[Violation]:
    down = nodes_with(ledger, view, *DOWN_KINDS)
    # A node that is cut off from its peers can still answer through the balancer.
    cut_off = nodes_with(ledger, view, FaultKind.PARTITION)
    replicas = ledger.layout_at(view.at_ms).replicas
    for broker in {member.broker for member in view.members} - set(replicas):
        yield Violation(Rule.MEMBERS, f"{broker} is shown, but does not exist", broker=broker)
    for broker, nodes in replicas.items():
        states = {member.node: member.state for member in view.members if member.broker == broker}
        leaders = list(states.values()).count("leader")
        if has_majority(nodes, down):
            is_right = (
                set(states) == set(nodes)
                and leaders == 1
                and all(
                    state in SERVING_STATES
                    if node not in down
                    else state == "absent" or (node in cut_off and state == "leaderless")
                    for node, state in states.items()
                )
            )
        else:
            is_right = leaders == 0
        if not is_right:
            text = f"{broker} is shown as {states}, but is on {nodes} while {sorted(down)} are down"
            yield Violation(Rule.MEMBERS, text, broker=broker)


def unnamed_machines(ledger: Ledger, view: StatusView) -> Iterator[Violation]:
    def is_named(*patterns: str) -> bool:
        texts = [finding.text for finding in view.findings if not finding.group]
        return any(all(re.search(pattern, text, re.IGNORECASE) for pattern in patterns) for text in texts)

    down = nodes_with(ledger, view, *DOWN_KINDS)
    replicas = ledger.layout_at(view.at_ms).replicas
    stopped = {broker: nodes for broker, nodes in replicas.items() if not has_majority(nodes, down)}
    for broker in stopped:
        if not is_named(broker, "no leader|no member"):
            yield Violation(Rule.MISSING_FINDING, f"nothing says that {broker} has stopped", broker=broker)
    # One finding about a stopped broker group is enough for its nodes.
    for node in down.difference(*stopped.values()):
        if not is_named(rf"\bnode {node}\b"):
            yield Violation(Rule.MISSING_FINDING, f"nothing says that node {node} is down", node=node)
    for node in nodes_with(ledger, view, FaultKind.FULL_DISK):
        if not is_named(rf"\bnode {node}\b", "disk", "is full"):
            yield Violation(Rule.MISSING_FINDING, f"nothing says that node {node} has a full disk", node=node)


def paused_groups(ledger: Ledger, view: View) -> set[str]:
    return {group for pause in ledger.history.pauses if pause.covers(view.at_ms) for group in pause.groups}


def unnamed_groups(ledger: Ledger, view: StatusView) -> Iterator[Violation]:
    for group in paused_groups(ledger, view):
        if not any(one.group == group and one.next_step == "resume_group" for one in view.findings):
            yield Violation(Rule.MISSING_FINDING, f"nothing says that {group} is paused", group)
    for delivery in ledger.history.deliveries:
        if delivery.outcome is not Outcome.NONE or delivery.began_ms + HANG_NOTICE_MS > view.at_ms:
            continue
        message, group = ledger.messages[delivery.message], delivery.group
        # The message no longer waits if the broker has delivered it again.
        if ledger.instances[delivery.instance].covers(view.at_ms) and not any(
            delivery.began_ms < other.began_ms < view.at_ms
            for other in ledger.deliveries(delivery.base, message)
        ):
            if not any(one.group == group and one.next_step != "list_dead_letters" for one in view.findings):
                yield Violation(Rule.MISSING_FINDING, f"nothing says that {group} hangs", group, (message,))


def invented_down_nodes(ledger: Ledger, view: View, findings: list[Finding]) -> Iterator[Violation]:
    """A node that is cut off, or whose broker group has stopped, cannot tell who else is down."""
    if nodes_with(ledger, view, FaultKind.PARTITION, FaultKind.OUTAGE):
        return
    down = nodes_with(ledger, view, FaultKind.LOST_HOST, FaultKind.KILL)
    for finding in findings:
        if set(map(int, re.findall(r"Node (\d+) is down", finding.text))) - down:
            yield Violation(Rule.FALSE_FINDING, finding.text, finding=finding)


def false_findings(ledger: Ledger, view: View, findings: list[Finding]) -> Iterator[Violation]:
    if any(fault.covers(view.at_ms) for fault in ledger.history.faults):
        yield from invented_down_nodes(ledger, view, findings)
        return
    for finding in findings:
        # While messages flow, a consumer group may really be behind.
        if finding.group and view.phase is not Phase.QUIET:
            continue
        if ledger.history.accepts_plain_text and "accepts plain text" in finding.text:
            continue
        has_cause = {
            "list_dead_letters": bool(ledger.history.dead_letters.get(finding.group)),
            "resume_group": finding.group in paused_groups(ledger, view),
        }
        if not has_cause.get(finding.next_step):
            yield Violation(Rule.FALSE_FINDING, finding.text, finding.group, finding=finding)


def backlog(ledger: Ledger, view: View, group: str) -> range:
    """Returns the possible lags of a quiet consumer group. A failed send may have stored its message."""
    pauses = [pause for pause in ledger.history.pauses if group in pause.groups and pause.covers(view.at_ms)]
    waiting = [
        message
        for message in ledger.messages.values()
        if any(pause.covers(message.began_ms) for pause in pauses)
        and ledger.wishes(group, message)
        and not ledger.was_processed(group, message, view.at_ms)
    ]
    return range(sum(message.is_acknowledged for message in waiting), len(waiting) + 1)


def wrong_figure(name: str, shown: int, right: range) -> Iterator[Violation]:
    if shown not in right:
        truth = right[0] if len(right) == 1 else f"{right[0]} to {right[-1]}"
        yield Violation(Rule.FIGURE, f"{name} is {shown} instead of {truth}")


def exactly(number: int) -> range:
    return range(number, number + 1)


def judge_group(ledger: Ledger, view: GroupView) -> Iterator[Violation]:
    group = view.group
    running = sum(one.group == group and one.covers(view.at_ms) for one in ledger.history.instances)
    letters = len(ledger.history.dead_letters.get(group, []))
    yield from wrong_figure(f"the lag of {group}", view.lag, backlog(ledger, view, group))
    yield from wrong_figure(f"the number of consumers of {group}", view.consumers, exactly(running))
    yield from wrong_figure(f"the number of dead letters of {group}", view.dead_letters, exactly(letters))


def judge_metrics(ledger: Ledger, view: MetricsView) -> Iterator[Violation]:
    for broker in ledger.layout_at(view.at_ms).replicas:
        yield from wrong_figure(
            f"the sum of the leaders of {broker}", view.leaders.get(broker, 0), exactly(1)
        )
    for group in ledger.bases:
        yield from wrong_figure(f"the lag of {group}", view.lags.get(group, 0), backlog(ledger, view, group))
    # The counters begin again with each process, so only their growth between two quiet moments is known.
    earlier = [one for one in ledger.history.metrics if one.phase is Phase.QUIET and one.at_ms < view.at_ms]
    if earlier and not earlier[-1].error:
        between = Span(began_ms=earlier[-1].at_ms, ended_ms=view.at_ms)
        sent = [
            one for one in ledger.messages.values() if one.topic == ORDERS and between.covers(one.began_ms)
        ]
        growth = view.stored.get(ORDERS, 0) - earlier[-1].stored.get(ORDERS, 0)
        right = range(sum(message.is_acknowledged for message in sent), len(sent) + 1)
        yield from wrong_figure(f"the growth of the sends to {ORDERS}", growth, right)


def true_states(ledger: Ledger, view: View, base: str, message: Message) -> set[str]:
    """Returns the states that agree with the history, or none if the history does not fix the state."""
    states = set()
    if ledger.is_dead(base, message):
        states.add("dead")
    if ledger.was_processed(base, message, view.at_ms):
        states.add("consumed")
    pauses = [pause for pause in ledger.history.pauses if base in pause.groups and pause.covers(view.at_ms)]
    if not states and ledger.is_owed(base, message) and any(one.covers(message.began_ms) for one in pauses):
        states.add("waiting")
    return states


def judge_timeline(ledger: Ledger, view: TimelineView) -> Iterator[Violation]:
    message = ledger.messages[view.message]
    for base in ledger.bases:
        state, events = view.states.get(base, "unlisted"), view.events.get(base, [])
        states = true_states(ledger, view, base, message)
        is_lost = ledger.is_owed(base, message) and not ledger.is_skipped(base, message)
        if states and state not in states:
            truth = f"{state} instead of {' or '.join(sorted(states))}"
        elif state == "consumed" and not ledger.deliveries(base, message) and not is_lost:
            truth = "consumed, although no listener got it"
        elif state == "dead" and "dead_letter" not in events:
            truth = "dead, without an event that says when"
        else:
            continue
        yield Violation(Rule.TIMELINE, f"{base} shows {message.name} as {truth}", base, (message,))
