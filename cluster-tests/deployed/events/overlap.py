"""Lets a fault strike in the middle of another event."""

import time
from dataclasses import dataclass

from deployed.events.event import Event
from deployed.events.faults import Kill
from deployed.parallel import for_each
from deployed.stage import Stage


@dataclass(frozen=True)
class During(Event):
    event: Event
    after_seconds: int
    fault: Kill

    SECONDS = 0

    def run(self, stage: Stage) -> None:
        def strike(stage: Stage) -> None:
            time.sleep(self.after_seconds)
            self.fault.run(stage)

        for_each((self.event.run, strike), lambda part: part(stage))
