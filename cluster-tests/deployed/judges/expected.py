"""The product's known faults, which a run reports without failing.

An entry describes one cause as narrowly as the history allows. Delete it together with its fault.
"""

from dataclasses import dataclass

from deployed.judges.violation import Signature


@dataclass(frozen=True)
class ExpectedFault:
    reason: str
    signature: Signature


EXPECTED_FAULTS: tuple[ExpectedFault, ...] = ()
