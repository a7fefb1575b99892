"""Faults of the cluster's machines. Each aims at one broker group, and is repaired before it returns."""

import time
from abc import abstractmethod
from dataclasses import dataclass
from typing import ClassVar

from deployed.cluster import Node
from deployed.events.event import Event
from deployed.history import Fault, FaultKind
from deployed.parallel import for_each
from deployed.stage import Stage

# The views have to name a fault only after this time.
NOTICE_SECONDS = 4
# Clients need a moment to connect to a restarted broker.
RESTART_SECONDS = 2


@dataclass(frozen=True)
class MachineFault(Event):
    # This counts through the broker groups that exist when the event begins.
    broker: int

    KIND: ClassVar[FaultKind]

    def members(self, stage: Stage) -> list[Node]:
        """Returns the nodes of the broker group, with its leader first."""
        replicas = stage.history.layouts[-1].replicas
        name = sorted(replicas)[self.broker % len(replicas)]
        leader = stage.operator.leader_of(name)
        numbers = [leader, *(number for number in replicas[name] if number != leader)]
        return [stage.cluster.nodes[number] for number in numbers]

    def begin(self, stage: Stage, nodes: list[Node]) -> Fault:
        fault = Fault(self.KIND, [node.number for node in nodes])
        stage.history.faults.append(fault)
        return fault


@dataclass(frozen=True)
class Kill(MachineFault):
    """The leader's process is killed, and its supervisor restarts it."""

    KIND = FaultKind.KILL
    SECONDS = 8

    def run(self, stage: Stage) -> None:
        leader = self.members(stage)[0]
        fault = self.begin(stage, [leader])
        leader.kill_broker()
        time.sleep(RESTART_SECONDS)
        fault.end()


@dataclass(frozen=True)
class LastingFault(MachineFault):
    DURATION_SECONDS: ClassVar[int] = 10

    def victims(self, members: list[Node], others: list[Node]) -> list[Node]:
        return members[:1]

    @abstractmethod
    def inflict(self, stage: Stage, node: Node) -> None: ...

    @abstractmethod
    def repair(self, node: Node) -> None: ...

    def run(self, stage: Stage) -> None:
        members = self.members(stage)
        victims = self.victims(
            members, [node for node in stage.cluster.nodes.values() if node not in members]
        )
        fault = self.begin(stage, victims)
        for_each(victims, lambda node: self.inflict(stage, node))
        try:
            end = time.monotonic() + self.DURATION_SECONDS
            time.sleep(NOTICE_SECONDS)
            stage.surveyor.check_status()
            time.sleep(max(0, end - time.monotonic()))
            stage.surveyor.collect_advice_everywhere()
        finally:
            for_each(victims, self.repair)
            fault.end()


@dataclass(frozen=True)
class LoseHost(LastingFault):
    """A host vanishes without a sign. It is the leader's, or else the last one outside the broker group."""

    is_leader: bool = True
    reboots: bool = False

    KIND = FaultKind.LOST_HOST
    SECONDS = 20

    def victims(self, members: list[Node], others: list[Node]) -> list[Node]:
        return members[:1] if self.is_leader else [*members, *others][-1:]

    def inflict(self, stage: Stage, node: Node) -> None:
        node.host.disconnect()
        if self.reboots:
            node.kill()

    def repair(self, node: Node) -> None:
        node.host.connect()
        if self.reboots:
            node.start()


@dataclass(frozen=True)
class Partition(LastingFault):
    """The leader loses the other nodes, but not its clients."""

    KIND = FaultKind.PARTITION
    SECONDS = 20

    def inflict(self, stage: Stage, node: Node) -> None:
        node.cut_off_from([number for number in stage.cluster.nodes if number != node.number])

    def repair(self, node: Node) -> None:
        node.end_cut()


@dataclass(frozen=True)
class Outage(LastingFault):
    """Both followers are down for so long that the console looks for the cause of a lag."""

    KIND = FaultKind.OUTAGE
    DURATION_SECONDS = 40
    SECONDS = 55

    def victims(self, members: list[Node], others: list[Node]) -> list[Node]:
        return members[1:]

    def inflict(self, stage: Stage, node: Node) -> None:
        node.kill()

    def repair(self, node: Node) -> None:
        node.start()


@dataclass(frozen=True)
class FullDisk(LastingFault):
    """Another program fills the disks of the leader and a follower."""

    KIND = FaultKind.FULL_DISK
    SECONDS = 25

    def victims(self, members: list[Node], others: list[Node]) -> list[Node]:
        return members[:2]

    def inflict(self, stage: Stage, node: Node) -> None:
        node.fill_disk()

    def repair(self, node: Node) -> None:
        node.free_disk()
