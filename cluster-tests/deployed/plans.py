"""The plans of runs: the fixed scenarios, and the random ones that a seed draws."""

import random
from collections.abc import Callable, Sequence
from dataclasses import KW_ONLY, dataclass

from deployed.clients import CLIENTS, GO_GRPC, GO_REMOTING, JAVA_GRPC, JAVA_REMOTING, PYTHON_GRPC, Client
from deployed.events.crashes import Die, Hang
from deployed.events.deployments import AddTag, AddTopic, Canary, Drain
from deployed.events.event import Event
from deployed.events.faults import FullDisk, Kill, LoseHost, Outage, Partition
from deployed.events.groups import LimitRate, Replay, SkipBacklog
from deployed.events.overlap import During
from deployed.events.scaling import (
    AddBroker,
    AddNode,
    Decommission,
    Rebalance,
    ReplaceHost,
    Resize,
    Retire,
    Spread,
)
from deployed.shop import ORDERS, PARCELS

CLIENTS_PER_RUN = 3
# A random plan gets events until their durations reach this sum.
EVENT_SECONDS = 150
OVERLAP_SHARE = 0.3
# These events are long enough for a kill in their middle, and their promises hold through it.
OVERLAPPING = (AddTag, AddTopic, Canary, Resize, Spread, Rebalance, Decommission, Retire)


@dataclass(frozen=True)
class Plan:
    name: str
    clients: Sequence[Client]
    events: Sequence[Event]
    _: KW_ONLY
    has_balancer: bool = False
    # The clients reach nothing but one mapped port of node 1.
    has_mapped_port: bool = False
    has_old_topics: bool = False
    nodes: int = 5
    brokers: int = 3
    shares_machine: bool = False
    # This seed draws the messages.
    seed: int = 0

    def __str__(self) -> str:
        clients = ", ".join(client.name for client in self.clients)
        access = "behind HAProxy" if self.has_balancer else "direct"
        access = "through a mapped port" if self.has_mapped_port else access
        topics = "old" if self.has_old_topics else "fresh"
        return "\n  ".join([f"{self.name}: {clients}; {access}; {topics} topics", *map(str, self.events)])


def flip(dice: random.Random) -> bool:
    return dice.random() < 0.5


def draw_faults(dice: random.Random) -> list[Event]:
    broker = dice.randrange(Plan.brokers)
    return [
        Kill(broker),
        LoseHost(broker, is_leader=flip(dice), reboots=flip(dice)),
        Partition(broker),
        Outage(broker),
        FullDisk(broker),
        Die(keeps_id=flip(dice), is_orderly=flip(dice)),
        Hang(keeps_id=flip(dice)),
    ]


def draw_deployments(dice: random.Random) -> list[Event]:
    return [
        AddTag(rolls_back_first=flip(dice)),
        AddTopic(starts_at_first=dice.random() < 0.75),
        Canary("faulty"),
        Canary("narrower"),
        Canary("wider"),
        Drain(keeps_id=flip(dice)),
    ]


def draw_changes(dice: random.Random) -> list[Event]:
    return [
        Resize(dice.choice((ORDERS, PARCELS)), dice.choice((1, 3))),
        Spread(PARCELS),
        Spread(PARCELS, to_all=True),
        AddBroker(),
        AddNode(),
        Rebalance(adds_node=True),
        Retire(),
        # Node 1 stays, because it is the only endpoint of some clients.
        Decommission(dice.randint(2, Plan.nodes)),
        SkipBacklog(),
        Replay(),
        LimitRate((dice.choice((10, 20)),)),
    ]


FAMILIES: dict[str, Callable[[random.Random], list[Event]]] = {
    "faults": draw_faults,
    "deployments": draw_deployments,
    "changes": draw_changes,
}


def draw_plan(seed: int, families: Sequence[str]) -> Plan:
    """Takes events from the families in turn, each at most once."""
    dice = random.Random(seed)
    clients = dice.sample(list(CLIENTS.values()), CLIENTS_PER_RUN)
    has_balancer, has_old_topics = flip(dice), flip(dice)
    decks = [FAMILIES[family](dice) for family in families]
    events: list[Event] = []
    while any(decks) and sum(event.SECONDS for event in events) < EVENT_SECONDS:
        deck = decks[len(events) % len(decks)]
        events.append(deck.pop(dice.randrange(len(deck))))
    dice.shuffle(events)
    for index, event in enumerate(events):
        if isinstance(event, OVERLAPPING) and dice.random() < OVERLAP_SHARE:
            seconds = dice.randint(5, 15)
            waits_for_mark = isinstance(event, (Resize, Spread, Retire)) and seconds % 2 == 0
            events[index] = During(event, seconds, Kill(dice.randrange(Plan.brokers)), waits_for_mark)
    return Plan(
        f"seed-{seed}", clients, events, has_balancer=has_balancer, has_old_topics=has_old_topics, seed=seed
    )


DEPLOYMENT_PARTS: dict[str, list[Event]] = {
    "rolling": [During(AddTag(), 12, Kill(0)), During(AddTopic(starts_at_first=False), 12, Kill(1))],
    "canary": [During(Canary("faulty"), 12, Kill(2))],
    # Higher limits would measure the clients instead, on a small machine.
    "limits": [LimitRate((5, 50, 200))],
}
# The topic of keyed messages goes through every row of "How the order is kept" in docs/operate/scaling.md.
GROWTH = [
    Resize(PARCELS, 3),
    AddBroker(),
    AddBroker(),
    AddNode(),
    AddNode(),
    AddNode(),
    AddBroker(),
    Rebalance(),
    Spread(ORDERS, to_all=True),
    Spread(PARCELS),
    Spread(PARCELS, to_all=True),
]
SHRINKAGE = [
    Decommission(6),
    Retire(),
    Retire(),
    Retire(),
    Decommission(5),
    Decommission(4),
    Resize(PARCELS, 2),
]
GRPC_CLIENTS = [JAVA_GRPC, GO_GRPC, PYTHON_GRPC]
# With six nodes, the new broker group shares none with the first one.
GRPC_CHANGES = [
    AddBroker(),
    Spread(ORDERS),
    Spread(PARCELS),
    Resize(PARCELS, 3),
    Decommission(4),
    Retire(),
    Decommission(2),
]
SCENARIOS = {
    plan.name: plan
    for plan in (
        # The Go clients start quickly even on a busy machine.
        Plan(
            "short",
            [GO_REMOTING, GO_GRPC],
            [AddTag(), LoseHost(1, reboots=True)],
            has_balancer=True,
            has_old_topics=True,
            shares_machine=True,
        ),
        Plan("scaling", [JAVA_REMOTING, JAVA_GRPC], [*GROWTH, *SHRINKAGE], nodes=3, brokers=1),
        Plan("grpc", GRPC_CLIENTS, GRPC_CHANGES, nodes=6, brokers=1),
        Plan("mapped-port", GRPC_CLIENTS, GRPC_CHANGES, has_mapped_port=True, nodes=6, brokers=1),
        Plan(
            "replacement",
            [JAVA_REMOTING, JAVA_GRPC],
            [ReplaceHost(1), ReplaceHost(2), ReplaceHost(3), AddNode(), AddBroker()],
            has_balancer=True,
            nodes=3,
            brokers=2,
        ),
        Plan(
            "deployments",
            [JAVA_REMOTING, JAVA_GRPC, GO_GRPC, PYTHON_GRPC],
            [event for part in DEPLOYMENT_PARTS.values() for event in part],
        ),
    )
}
