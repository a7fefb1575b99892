"""Faults of the applications' own processes."""

import time
from dataclasses import dataclass

from lib.commands import wait_until

from deployed.application import Application, Consumer
from deployed.events.event import Event
from deployed.judges.views import HANG_NOTICE_MS
from deployed.stage import Stage


def hang_listener(consumer: Consumer) -> None:
    consumer.hangs_next = True
    wait_until(lambda: not consumer.hangs_next, f"{consumer.instance.name} gets a message")


def restart_first_biller(application: Application, keeps_id: bool) -> None:
    application.billers[0].kill()
    application.billers[0] = application.billers[0].successor(keeps_id)


@dataclass(frozen=True)
class Die(Event):
    """A consumer is killed inside its listener, and starts again."""

    keeps_id: bool
    is_orderly: bool = False

    SECONDS = 15

    def run(self, stage: Stage) -> None:
        stage.in_each_application(self.die)

    def die(self, application: Application) -> None:
        if self.is_orderly:
            hang_listener(application.shipper)
            application.shipper.kill()
            application.shipper = application.shipper.successor(self.keeps_id)
        else:
            hang_listener(application.billers[0])
            restart_first_biller(application, self.keeps_id)


@dataclass(frozen=True)
class Hang(Event):
    """A listener never returns, until the operator has seen the finding and restarts the consumer."""

    keeps_id: bool

    SECONDS = 50

    def run(self, stage: Stage) -> None:
        stage.in_each_application(lambda application: hang_listener(application.billers[0]))
        time.sleep(HANG_NOTICE_MS / 1000)
        stage.surveyor.check_status()
        stage.in_each_application(lambda application: restart_first_biller(application, self.keeps_id))
