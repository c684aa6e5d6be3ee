"""The changes of edition 0.9 to the checklist, and which of them a system gets.

Invariant: a user's system gets all of them with that edition, and none without it. A named system always has the newest
edition, to which no user has agreed, so it gets only those that searches of its sound releases have passed.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from enum import Enum, auto
from typing import Final

from seatrial.assumptions import Edition
from seatrial.harness.cluster.driver_edition import edition_of

_ATTRIBUTE: Final = "_seatrial_additions"


class Addition(Enum):
    """One such change."""

    WHOLE_CHECKLIST = auto()  # Every item runs first, and VALID needs all of them.


OF_NAMED_SYSTEMS: Final[Mapping[str, frozenset[Addition]]] = {}


def limit_to_named(driver: object, system: str) -> None:
    setattr(driver, _ATTRIBUTE, OF_NAMED_SYSTEMS.get(system, frozenset()))


def additions_of(driver: object) -> Collection[Addition]:
    if not edition_of(driver).includes(Edition.V0_9):
        return frozenset()
    additions: frozenset[Addition] = vars(driver).get(_ATTRIBUTE, frozenset(Addition))
    return additions
