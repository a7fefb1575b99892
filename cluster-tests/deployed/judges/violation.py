"""The verdicts of the judges."""

from collections.abc import Callable
from dataclasses import dataclass

from deployed.history import Finding, Message, Rule, View
from deployed.judges.ledger import Ledger


@dataclass(frozen=True)
class Violation:
    """A broken promise. The fields after the text hold whichever evidence the rule has."""

    rule: Rule
    text: str
    base: str = ""
    messages: tuple[Message, ...] = ()
    view: View | None = None
    finding: Finding | None = None
    broker: str = ""
    node: int = 0


# A signature tells whether a violation has all the marks of one known cause.
Signature = Callable[[Violation, Ledger], bool]
