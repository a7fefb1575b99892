"""Repeats measurements and compares them. Ratios are taken within a round, as a machine's speed varies."""

import math
import statistics
from collections.abc import Iterable, Iterator, Mapping, Sequence

from lib.commands import Failure, note


def in_turn(systems: Iterable[str], rounds: int) -> Iterator[str]:
    """Yields each system once a round. The order turns around, so that none always follows the same one."""
    for number in range(rounds):
        note(f"round {number + 1} of {rounds}")
        yield from list(systems)[:: -1 if number % 2 else 1]


class Results(dict[tuple[str, str, str], list[float]]):
    """The value of each round, by system, load and figure."""

    def add(self, system: str, load: str, figures: Mapping[str, float]) -> None:
        note(f"{system}, {load}:", ", ".join(f"{name} {value:.1f}" for name, value in figures.items()))
        for figure, value in figures.items():
            self.setdefault((system, load, figure), []).append(value)

    def median(self, system: str, load: str, figure: str) -> float:
        return statistics.median(self[system, load, figure])

    def ratios(self, one: str, other: str, load: str, figure: str) -> list[float]:
        """Returns the ratios of all rounds in ascending order."""
        pairs = list(zip(self[one, load, figure], self[other, load, figure], strict=True))
        if not all(map(all, pairs)):
            raise Failure(f"{load}: {figure} is 0 in a round; measure for more seconds")
        return sorted(ours / theirs for ours, theirs in pairs)


def with_range(values: Sequence[float], form: str) -> str:
    return f"{statistics.median(values):{form}} ({min(values):{form}}–{max(values):{form}})"


def sign_test(rounds: int) -> tuple[int, float]:
    """Returns the ratios to drop at each end, and the probability that the others span the true median.

    It drops as many as leave 95 %. The sign test makes no assumption about the distribution.
    """

    def cover(dropped: int) -> float:
        return 1 - 2 * sum(math.comb(rounds, heads) for heads in range(dropped + 1)) / (1 << rounds)

    dropped = max((count for count in range(rounds // 2) if cover(count) >= 0.95), default=0)
    return dropped, cover(dropped)
