"""Deployments of consumers, with the steps of docs/develop/rollouts.md.

A base group always ends with a version that wants all that any earlier version wanted. So every message that
was deferred on the way has to arrive.
"""

import time
from abc import abstractmethod
from dataclasses import dataclass, replace
from typing import Literal

from lib.commands import Failure, retry, wait_until

from deployed.application import Application, Consumer, Version
from deployed.events.event import Event
from deployed.history import Lane, Rule, now_ms
from deployed.inspections import release_stranded_messages
from deployed.shop import ORDERS, PAID, RETURNS, TAGS
from deployed.stage import Stage

# Two versions run side by side for this long.
STEP_SECONDS = 5
# The lane hands its messages back within this time, also after a failover.
HAND_BACK_SECONDS = 150


def roll_out(application: Application, version: Version) -> None:
    if application.client.can_rebalance:
        replace_in_turn(application, version)
    else:
        replace_after_stop(application, version)
    application.version = version


def replace_in_turn(application: Application, version: Version) -> None:
    for slot, old in enumerate(list(application.billers)):
        new = application.billers[slot] = Consumer(application, application.billing, version)
        if slot == 0:
            application.subscribe(new)
        time.sleep(STEP_SECONDS)
        old.stop()


def replace_after_stop(application: Application, version: Version) -> None:
    application.billers[0].stop()
    new = application.billers[0] = Consumer(application, application.billing, version)
    # A consumer starts an added topic where it ends at its first heartbeat.
    time.sleep(STEP_SECONDS)
    application.subscribe(new)


class Deployment(Event):
    def run(self, stage: Stage) -> None:
        stage.in_each_application(self.deploy)

    @abstractmethod
    def deploy(self, application: Application) -> None: ...


@dataclass(frozen=True)
class AddTag(Deployment):
    """A new version wants another tag. Its first deployment may be rolled back."""

    rolls_back_first: bool = False

    SECONDS = 30

    def deploy(self, application: Application) -> None:
        version = application.version.with_next_tag()
        if self.rolls_back_first and application.client.can_rebalance:
            first = Consumer(application, application.billing, version)
            wishes = application.subscribe(first)
            time.sleep(STEP_SECONDS)
            for wish in wishes:
                wish.end()
            first.stop()
            time.sleep(2 * STEP_SECONDS)
        roll_out(application, version)


@dataclass(frozen=True)
class AddTopic(Deployment):
    """A new version wants another topic, from its first message if the client can say so."""

    starts_at_first: bool

    SECONDS = 25

    def deploy(self, application: Application) -> None:
        starts_at_first = self.starts_at_first and application.client.can_start_at_first
        version = application.version.with_filter(RETURNS, TAGS)
        roll_out(application, replace(version, starts_at_first=starts_at_first))


@dataclass(frozen=True)
class Canary(Deployment):
    """A version runs in a lane, which grows and then ends with a backlog.

    A canary with a wider filter is deployed to the base group. A faulty or narrower one is rolled back.
    """

    version: Literal["faulty", "narrower", "wider"]

    SECONDS = 55

    def deploy(self, application: Application) -> None:
        command, base = application.operator.command, application.billing
        version = {
            "faulty": replace(application.version, is_faulty=True),
            "narrower": application.version.with_filter(ORDERS, (PAID,)),
            "wider": application.version.with_next_tag(),
        }[self.version]
        lane = Lane(f"{base}-canary{len(application.history.steps)}", base)
        application.history.lanes.append(lane)
        command("group", "create", lane.name, "--lane-of", base, "--lane-rule", "10%")
        canary = Consumer(application, lane.name, version)
        wishes = application.subscribe(canary)
        time.sleep(STEP_SECONDS)
        command("group", "change", lane.name, "--lane-rule", "50%")
        time.sleep(2 * STEP_SECONDS)
        wait_until(canary.deliveries, f"the canary in {lane.name} gets a message")
        if self.version == "wider":
            roll_out(application, version)
        command("group", "change", lane.name, "--rate-limit", 1)
        time.sleep(STEP_SECONDS)
        wait_until(
            lambda: application.operator.get(f"/groups/{lane.name}")["lag"], f"{lane.name} has a backlog"
        )
        for wish in wishes:
            wish.end()
        lane.ending_ms = now_ms()
        command("group", "change", lane.name, "--end-lane", "--yes")
        lane.end()
        canary.stop()

        def delete() -> None:
            release_stranded_messages(application)
            command("group", "delete", lane.name, "--yes")

        retry(delete, HAND_BACK_SECONDS, pause=2)


@dataclass(frozen=True)
class Drain(Deployment):
    """One instance is drained, stopped and started again."""

    keeps_id: bool

    SECONDS = 30

    def deploy(self, application: Application) -> None:
        operator, group = application.operator, application.billing

        def drains() -> dict[str, bool]:
            return {one["consumer"]: one["is_done"] for one in operator.get(f"/groups/{group}")["drains"]}

        def client_ids() -> list[str]:
            return [client["id"] for client in operator.get(f"/groups/{group}")["clients"]]

        old = application.billers[0]

        def drain_when_connected() -> None:
            # A gRPC client backs off during an outage, and may not have returned yet.
            wait_until(lambda: old.client_id in client_ids(), f"{old.instance.name} is connected")
            operator.command("group", "change", group, "--drain", old.client_id)

        try:
            drain_when_connected()
        except Failure as failure:
            # The refusal is right if a replica has just left the client's node, and has disconnected it.
            if "has no connected consumer" not in str(failure) or old.client_id in client_ids():
                raise
            drain_when_connected()
        wait_until(lambda: drains().get(old.client_id), f"{old.instance.name} is drained")
        old.instance.drained_ms = now_ms()
        time.sleep(STEP_SECONDS)
        old.stop()
        new = application.billers[0] = old.successor(self.keeps_id)
        time.sleep(STEP_SECONDS)
        if new.client_id in drains():
            application.history.complain(f"{new.instance.name} is listed as drained", Rule.STAYS_DRAINED)
            operator.command("group", "change", group, "--undrain", new.client_id)
        wait_until(new.deliveries, f"{new.instance.name} gets a message")
