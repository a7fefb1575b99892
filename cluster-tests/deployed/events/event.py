"""The form that all events have."""

from abc import ABC, abstractmethod
from typing import ClassVar

from deployed.stage import Stage


class Event(ABC):
    """A subclass is a dataclass, so that its text shows everything that the seed has chosen."""

    # An event takes about this long, and a random plan adds these times up.
    SECONDS: ClassVar[int]

    @abstractmethod
    def run(self, stage: Stage) -> None:
        """Returns when the event is over, and raises `Failure` if one of the manual's steps fails."""
