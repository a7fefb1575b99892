"""Records the messages of one or more group members, in the order of their delivery."""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable
from typing import Any, NamedTuple


class Delivery(NamedTuple):
    key: str
    topic: str
    id: str
    queue: int
    queue_offset: int
    reconsume_times: int
    tags: str
    keys: str
    property: str
    store_ms: int
    at: float
    member: str


LISTED_KEYS_MAX = 8  # limit on the number of keys in an error message


class Failure(Exception):
    """Raised when a case finds an unexpected result."""


def require(holds: object, text: str) -> None:
    if not holds:
        raise Failure(text)


def list_keys(keys: Iterable[str]) -> str:
    some = sorted(keys)
    return ", ".join(some[:LISTED_KEYS_MAX]) + (", ..." if len(some) > LISTED_KEYS_MAX else "")


class Inbox:
    def __init__(self) -> None:
        self.changed = threading.Condition(threading.RLock())
        self.deliveries: list[Delivery] = []

    def listener(
        self, member: str = "", fails: Callable[[Delivery], bool] = lambda delivery: False
    ) -> Callable[[Any], None]:
        """Returns a listener that records a copy, as the client's message is only valid until the listener returns."""

        def listen(message: Any) -> None:
            delivery = Delivery(
                key=message.body.decode("utf-8"),
                topic=message.topic,
                id=message.id,
                queue=message.queue_id,
                queue_offset=message.queue_offset,
                reconsume_times=message.reconsume_times,
                tags=message.tags.decode("utf-8"),
                keys=message.keys.decode("utf-8"),
                property=(message.get_property("number") or b"").decode("utf-8"),
                store_ms=message.store_timestamp,
                at=time.time(),
                member=member,
            )
            with self.changed:
                self.deliveries.append(delivery)
                self.changed.notify_all()
            if fails(delivery):
                raise RuntimeError("failed for a retry")

        return listen

    def all(self) -> list[Delivery]:
        with self.changed:
            return list(self.deliveries)

    def of(self, key: str) -> list[Delivery]:
        return [d for d in self.all() if d.key == key]

    def times(self) -> Counter[str]:
        return Counter(d.key for d in self.all())

    def duplicates(self) -> int:
        """Returns the number of deliveries that were duplicates."""
        return len(self.all()) - len(self.times())

    def await_that(self, seconds: float, condition: Callable[[], bool]) -> bool:
        """Waits for a condition on the deliveries. Returns false if it is still false at the timeout."""
        deadline = time.monotonic() + seconds
        with self.changed:
            while not condition():
                left = deadline - time.monotonic()
                if left <= 0:
                    return False
                self.changed.wait(left)
        return True

    def missing(self, wanted: Iterable[str]) -> list[str]:
        with self.changed:
            there = {d.key for d in self.deliveries}
        return [key for key in wanted if key not in there]

    def await_keys(self, wanted: Collection[str], seconds: float) -> None:
        self.await_that(seconds, lambda: not self.missing(wanted))
        missing = self.missing(wanted)
        require(not missing, f"{len(missing)} of {len(wanted)} messages did not arrive within {seconds} s: {list_keys(missing)}")

    def require_exactly(self, wanted: Collection[str]) -> None:
        """Requires that each of these keys has arrived exactly once, and no other key."""
        times = self.times()
        foreign = set(times) - set(wanted)
        require(not foreign, f"{len(foreign)} messages that should not arrive did: {list_keys(foreign)}")
        repeated = [f"{key} x{n}" for key, n in times.items() if n > 1]
        require(not repeated, f"{len(repeated)} messages arrived more than once: {list_keys(repeated)}")
        require(len(times) == len(set(wanted)), f"{len(times)} messages of {len(set(wanted))} arrived")
