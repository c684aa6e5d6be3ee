"""Consistency levels of transactions, and which anomaly each of them rules out.

The map is that of Adya's thesis ("Weak Consistency", 1999) with the additions of Bailis, Cerone and Daudjee, as Elle
draws it: a level forbids what it names, and whatever each weaker level forbids.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from functools import cache
from typing import Final

STRONGEST: Final = "strict-serializable"

# Each level with the weaker ones that it implies, from the weakest on.
_IMPLIES: Final[Mapping[str, tuple[str, ...]]] = {
    "read-uncommitted": (),
    "read-committed": ("read-uncommitted",),
    "monotonic-atomic-view": ("read-committed",),
    "read-atomic": ("monotonic-atomic-view",),
    "cursor-stability": ("read-committed",),
    "repeatable-read": ("cursor-stability", "monotonic-atomic-view"),
    "snapshot-isolation": ("cursor-stability", "read-atomic"),
    "serializable": ("repeatable-read", "snapshot-isolation"),
    "strong-session-read-uncommitted": ("read-uncommitted",),
    "strong-session-read-committed": ("read-committed", "strong-session-read-uncommitted"),
    "strong-session-snapshot-isolation": ("snapshot-isolation", "strong-session-read-committed"),
    "strong-session-serializable": ("serializable", "strong-session-snapshot-isolation"),
    "strong-read-uncommitted": ("strong-session-read-uncommitted",),
    "strong-read-committed": ("strong-session-read-committed", "strong-read-uncommitted"),
    "strong-snapshot-isolation": ("strong-session-snapshot-isolation", "strong-read-committed"),
    STRONGEST: ("strong-session-serializable", "strong-snapshot-isolation"),
}
LEVELS: Final = tuple(_IMPLIES)

_READ_COMMITTED: Final = ("read-committed",)

# Each anomaly with what it is, and the weakest levels that rule it out.
ANOMALIES: Final[Mapping[str, tuple[str, tuple[str, ...]]]] = {
    "phantom": ("a value was read that nobody ever tried to write", ("read-uncommitted",)),
    "duplicate-elements": ("a value stands twice in a list, and was appended once", ("read-uncommitted",)),
    "G0": ("each of some transactions wrote behind another of them, all round", ("read-uncommitted",)),
    "G1a": ("a value was read that an aborted transaction had written", _READ_COMMITTED),
    "G1b": ("a value was read that its transaction wrote over before it ended", _READ_COMMITTED),
    "G1c": (
        "each of some transactions read what another of them wrote, or wrote behind it, all round",
        _READ_COMMITTED,
    ),
    "dirty-update": ("a transaction wrote on top of what an aborted one had written", _READ_COMMITTED),
    "incompatible-order": ("two lists were read of which neither can have become the other", _READ_COMMITTED),
    "future-read": ("a transaction read what it wrote only afterwards", _READ_COMMITTED),
    "lost-update": ("two transactions read the same value and both wrote upon it", ("cursor-stability",)),
    "internal": ("a transaction's reads contradict what it read and wrote before", ("read-atomic",)),
    "G-single": (
        "a cycle with one read that lacks what another transaction of the cycle wrote (read skew)",
        ("snapshot-isolation", "repeatable-read"),
    ),
    "G-nonadjacent": (
        "a cycle with several such reads, no two of them in a row (long fork)",
        ("snapshot-isolation", "repeatable-read"),
    ),
    "G2-item": ("a cycle with such reads in a row (write skew)", ("repeatable-read",)),
}
_WITH_ORDER: Final[Mapping[str, tuple[str, str]]] = {
    "G0": ("strong-session-read-uncommitted", "strong-read-uncommitted"),
    "G1c": ("strong-session-read-committed", "strong-read-committed"),
    "G-single": ("strong-session-snapshot-isolation", "strong-snapshot-isolation"),
    "G-nonadjacent": ("strong-session-snapshot-isolation", "strong-snapshot-isolation"),
    "G2-item": ("strong-session-serializable", STRONGEST),
}
PROCESS: Final = "-process"  # the same cycle, which takes the order of one client's transactions
REALTIME: Final = "-realtime"  # or that of time


def ruled_out_by(anomaly: str) -> tuple[str, ...]:
    """The weakest levels that never show it."""
    for place, suffix in enumerate((PROCESS, REALTIME)):
        if anomaly.endswith(suffix):
            return (_WITH_ORDER[anomaly.removesuffix(suffix)][place],)
    return ANOMALIES[anomaly][1]


@cache
def implied(level: str) -> frozenset[str]:
    """The level and every weaker one."""
    return frozenset({level}).union(*map(implied, _IMPLIES[level]))


def forbids(level: str, anomaly: str) -> bool:
    """Whether a system of this level never shows the anomaly."""
    return not implied(level).isdisjoint(ruled_out_by(anomaly))


def weakest_broken(anomalies: Collection[str]) -> tuple[str, ...]:
    """The levels that these anomalies disprove, without those that imply another such one."""
    broken = {level for level in LEVELS if any(forbids(level, anomaly) for anomaly in anomalies)}
    return tuple(level for level in LEVELS if level in broken and implied(level) & broken == {level})
