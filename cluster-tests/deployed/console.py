"""Reads single views from the HTTP API and the metrics, at one node or through the balancer."""

import re
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

from lib.commands import Failure
from lib.network import address

from deployed.history import Finding, GroupView, Member, MetricsView, StatusView, TimelineView, View, now_ms
from deployed.workstation import Json, Operator


def path_of(position: Json) -> str:
    return "/topics/{topic}/messages/{broker}/{queue}/{offset}".format(**position)


@contextmanager
def filling(view: View) -> Iterator[None]:
    """Gives the view a millisecond of its own, so that no earlier or later step seems to cover it."""
    time.sleep(0.001)
    try:
        yield
    except Failure as failure:
        view.error = str(failure)
    view.at_ms = now_ms()
    time.sleep(0.001)


@dataclass(frozen=True)
class Vantage:
    operator: Operator
    name: str
    ip: str

    def finding(self, shown: Json, group: str = "") -> Finding:
        finding = Finding(
            shown["text"], shown["remedy"], shown["group"] or group, shown.get("next_step") or ""
        )
        if shown.get("message"):
            # Advice about a message that cannot be read counts as advice about the whole lag.
            with suppress(Failure):
                finding.message = self.operator.get_at(self.ip, path_of(shown["message"]))["body"]
        return finding

    def status(self) -> StatusView:
        view = StatusView(vantage=self.name)
        with filling(view):
            overview = self.operator.get_at(self.ip, "/overview")
            view.node = overview["node"]
            view.warnings = overview.get("warnings") or []
            view.members = [
                Member(broker["name"], member["node"], member["state"])
                for broker in overview["brokers"]
                for member in broker["members"]
            ]
            view.findings = [self.finding(shown) for shown in overview["findings"]]
        return view

    def group(self, name: str) -> GroupView:
        view = GroupView(name, vantage=self.name)
        with filling(view):
            group = self.operator.get_at(self.ip, f"/groups/{name}")
            view.lag, view.consumers, view.dead_letters = (
                group["lag"],
                group["consumers"],
                group["dead_letters"],
            )
            view.findings = [self.finding(shown, name) for shown in group["findings"]]
        return view

    def timeline(self, position: Json) -> TimelineView:
        view = TimelineView(position["body"], vantage=self.name)
        with filling(view):
            details = self.operator.get_at(self.ip, path_of(position))
            view.states = {one["group"]: one["state"] for one in details["consumption"]}
            for event in details["timeline"]:
                view.events.setdefault(event["group"] or "", []).append(event["kind"])
        return view


def vantages(operator: Operator) -> list[Vantage]:
    found = [Vantage(operator, f"node {node}", address(node)) for node in operator.reachable_nodes()]
    balancer = operator.cluster.balancer
    return [*found, Vantage(operator, "the balancer", balancer.ip)] if balancer else found


def sum_by(label: str, metric: str, text: str) -> dict[str, int]:
    sums: Counter[str] = Counter()
    for name, value in re.findall(rf'^{metric}{{.*?\b{label}="([^"]*)".*}} (\S+)$', text, re.MULTILINE):
        sums[name] += round(float(value))
    return dict(sums)


def read_metrics(operator: Operator) -> MetricsView:
    view = MetricsView(vantage="the metrics of all nodes")
    with filling(view):
        text = "".join(operator.fetch(address(node), "/metrics") for node in operator.reachable_nodes())
        view.leaders = sum_by("broker_name", "raftmq_leader", text)
        view.lags = sum_by("consumer_group", "rocketmq_consumer_lag_messages", text)
        view.stored = sum_by("topic", "rocketmq_messages_in_total", text)
    return view
