"""The changes of edition 0.9 to the checklist, and which of them a system gets.

Invariant: a user's system gets all of them with that edition, and none without it. A named system always has the newest
edition, to which no user has agreed, so it gets only those that searches of its sound releases have passed.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from enum import Enum, auto
from typing import Final

from seatrial.harness.cluster.driver_edition import declared_by

_ATTRIBUTE: Final = "_seatrial_additions"


class Addition(Enum):
    """One such change."""

    WHOLE_CHECKLIST = auto()  # Every item runs first, and VALID needs all of them.
    STALE_LOG = auto()  # the item of that name
    EVEN_SPLIT = auto()  # the item of that name
    EARLY_SNAPSHOTS = auto()  # Items that transfer state write until there is a snapshot, and `snapshot` runs early.
    MAJORITY_SERVES = auto()  # That setting is true by default, and brief outages that stall are judged too.
    FAILED_RENAMES = auto()  # `write-failed` also fails renames, and it waits for a node that writes late.
    WRITE_AFTER_LARGE_VALUE = auto()  # Writes must resume before the fault of `large-value`.
    EARLY_FIRST_WRITE = auto()  # Only the first item waits long for a read before it tries a write.
    ROUNDS = auto()  # Some of the drawn trials consist of rounds.


_SCENARIOS: Final = frozenset(Addition) - {Addition.WHOLE_CHECKLIST, Addition.EARLY_FIRST_WRITE, Addition.ROUNDS}
OF_NAMED_SYSTEMS: Final[Mapping[str, frozenset[Addition]]] = {"etcd": _SCENARIOS}


def limit_to_named(driver: object, system: str) -> None:
    setattr(driver, _ATTRIBUTE, OF_NAMED_SYSTEMS.get(system, frozenset()))


def additions_of(driver: object) -> Collection[Addition]:
    return frozenset(Addition)


def majority_serves(driver: object) -> bool | None:
    """Return the system's setting of that name. With None, only a run can show whether a majority must serve."""
    declared = declared_by(driver, "majority_serves", bool)
    return True if declared is None and Addition.MAJORITY_SERVES in additions_of(driver) else declared
