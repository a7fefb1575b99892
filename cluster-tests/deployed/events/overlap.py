"""Lets a fault strike in the middle of another event."""

import threading
import time
from dataclasses import dataclass

from deployed.events.event import Event
from deployed.events.faults import Kill
from deployed.history import NEVER
from deployed.layout_changes import POLL_SECONDS
from deployed.parallel import for_each
from deployed.stage import Stage


@dataclass(frozen=True)
class During(Event):
    event: Event
    after_seconds: int
    fault: Kill
    # The seconds count from the first mark of a change of queues, when the producers are about to switch.
    waits_for_mark: bool = False

    SECONDS = 0

    def run(self, stage: Stage) -> None:
        earlier = len(stage.history.queue_changes)
        is_over = threading.Event()

        def play(stage: Stage) -> None:
            try:
                self.event.run(stage)
            finally:
                is_over.set()

        def strike(stage: Stage) -> None:
            while self.waits_for_mark and not is_over.wait(POLL_SECONDS):
                if any(one.inner.began_ms != NEVER for one in stage.history.queue_changes[earlier:]):
                    break
            time.sleep(self.after_seconds)
            self.fault.run(stage)

        for_each((play, strike), lambda part: part(stage))
