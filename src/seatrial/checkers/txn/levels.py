"""Isolation levels and the anomalies that each of them forbids.

The hierarchy is Elle's. It follows Adya's thesis ("Weak Consistency", 1999) with the additions of Bailis, Cerone and
Daudjee. A level forbids its own anomalies and those of every weaker level.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from functools import cache
from typing import Any, Final

from seatrial.inputs.suggestions import unknown_name_message

STRONGEST: Final = "strict-serializable"

# Each level and the weaker levels that it directly implies, weakest first.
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

# Elle's other levels, which are not checked exactly. Each maps to the weaker levels that it implies, and to a stronger
# level that implies it. A history that violates a weaker level violates this one, and a history that satisfies the
# stronger level satisfies it. For any other history, the result is "no anomaly found".
_BRACKETED: Final[Mapping[str, tuple[tuple[str, ...], str]]] = {
    "monotonic-view": (("monotonic-atomic-view",), "snapshot-isolation"),
    "monotonic-snapshot-read": (("read-committed",), "snapshot-isolation"),
    "consistent-view": (("cursor-stability", "monotonic-view"), "snapshot-isolation"),
    "forward-consistent-view": (("consistent-view",), "snapshot-isolation"),
    "update-serializable": (("consistent-view",), "serializable"),
    "causal-cerone": (("read-atomic",), "snapshot-isolation"),
    "prefix": (("causal-cerone",), "snapshot-isolation"),
    "update-atomic": (("read-atomic", "cursor-stability"), "snapshot-isolation"),
    "parallel-snapshot-isolation": (("update-atomic", "consistent-view", "causal-cerone"), "snapshot-isolation"),
}
PARTLY_CHECKED: Final = tuple(_BRACKETED)

# Elle also names these models of single objects, which say nothing about transactions.
_SINGLE_OBJECT: Final[Mapping[str, str]] = {
    "linearizable": "--consistency strict-serializable, or --model cas-register",
    "sequential": "--consistency strong-session-serializable",
    "causal": "--consistency causal-cerone",
    **dict.fromkeys(
        ("PRAM", "monotonic-reads", "monotonic-writes", "read-your-writes", "writes-follow-reads"), "--model sessions"
    ),
}

# Other names of the levels, as Elle and Adya write them.
ALIASES: Final[Mapping[str, str]] = {
    "strong-serializable": STRONGEST,
    "conflict-serializable": "serializable",
    "view-serializable": "serializable",
    "1SR": "serializable",
    "session-serializable": "strong-session-serializable",
    "ROLA": "update-atomic",
    "PL-2L": "monotonic-view",
    "PL-MSR": "monotonic-snapshot-read",
    "PL-2+": "consistent-view",
    "PL-FCV": "forward-consistent-view",
    "PL-3U": "update-serializable",
    "PL-1": "read-uncommitted",
    "PL-2": "read-committed",
    "PL-CS": "cursor-stability",
    "PL-2.99": "repeatable-read",
    "PL-SI": "snapshot-isolation",
    "PL-3": "serializable",
    "PL-SS": STRONGEST,
    "strong-session-PL-1": "strong-session-read-uncommitted",
    "strong-session-PL-2": "strong-session-read-committed",
    "strong-PL-1": "strong-read-uncommitted",
    "strong-PL-2": "strong-read-committed",
}

_READ_COMMITTED: Final = ("read-committed",)
_SNAPSHOTS: Final = ("snapshot-isolation", "repeatable-read")

# Each anomaly's description and the weakest levels that forbid it.
ANOMALIES: Final[Mapping[str, tuple[str, tuple[str, ...]]]] = {
    "phantom": ("a read returned a value that no transaction tried to write", ("read-uncommitted",)),
    "duplicate-elements": ("a list contains a value twice that was appended once", ("read-uncommitted",)),
    "G0": ("a cycle of write-write dependencies", ("read-uncommitted",)),
    "G1a": ("a read returned a value that an aborted transaction wrote", _READ_COMMITTED),
    "G1b": ("a read returned a value that its writer overwrote before committing", _READ_COMMITTED),
    "G1c": (
        "a cycle of write-read and write-write dependencies",
        _READ_COMMITTED,
    ),
    "dirty-update": ("a transaction updated a value that an aborted transaction wrote", _READ_COMMITTED),
    "incompatible-order": ("two reads of a list disagree, and neither is a prefix of the other", _READ_COMMITTED),
    "future-read": ("a transaction read a value before writing it", _READ_COMMITTED),
    "lost-update": ("two transactions read the same value and both updated it", ("cursor-stability",)),
    "non-monotonic-view": (
        "a transaction saw a write of another one, and a later read missed a write of that one",
        ("monotonic-atomic-view",),
    ),
    "fractured-read": ("a transaction saw some writes of another one and missed others", ("read-atomic",)),
    "internal": ("a transaction's reads contradict what it read and wrote before", ("read-atomic",)),
    "G-monotonic": (
        "a transaction saw a write, and a later read missed a write on which that one depends",
        ("monotonic-view", *_SNAPSHOTS),
    ),
    "causality-violation": (
        "a transaction saw a write, but not a write on which that one depends",
        ("causal-cerone", *_SNAPSHOTS),
    ),
    "non-prefix-read": (
        "no order of the commits lets every transaction see a prefix of it (long fork)",
        ("prefix", *_SNAPSHOTS),
    ),
    "G-single": (
        "a cycle with one anti-dependency, which is a read that misses a write (read skew)",
        _SNAPSHOTS,
    ),
    "G-nonadjacent": (
        "a cycle with several anti-dependencies, none of them adjacent (long fork)",
        _SNAPSHOTS,
    ),
    "G2-item": ("a cycle with adjacent anti-dependencies (write skew)", ("repeatable-read",)),
}
_WITH_ORDER: Final[Mapping[str, tuple[str, str]]] = {
    "G0": ("strong-session-read-uncommitted", "strong-read-uncommitted"),
    "G1c": ("strong-session-read-committed", "strong-read-committed"),
    "G-single": ("strong-session-snapshot-isolation", "strong-snapshot-isolation"),
    "G-nonadjacent": ("strong-session-snapshot-isolation", "strong-snapshot-isolation"),
    "G2-item": ("strong-session-serializable", STRONGEST),
}
PROCESS: Final = "-process"  # suffix of a cycle that needs session order
REALTIME: Final = "-realtime"  # suffix of a cycle that needs real-time order
_FAMILIAR: Final[Mapping[str, str]] = {
    "G0": "write cycle",
    "G1a": "aborted read",
    "G1b": "intermediate read",
    "G1c": "circular information flow",
    "G-single": "read skew",
    "G-single-process": "stale read within a session",
    "G-single-realtime": "stale read",
    "G-nonadjacent": "long fork",
    "non-prefix-read": "long fork",
    "causality-violation": "effect without its cause",
    "G2-item": "write skew",
    "lost-update": "lost update",
}


def canonical(level: str) -> str:
    """Return the name that a level has in LEVELS or PARTLY_CHECKED. Raises ValueError for an unknown level."""
    name = level.removeprefix(":")
    name = ALIASES.get(name, name)
    if name in _SINGLE_OBJECT:
        raise ValueError(f"{name} is a model of single objects, not an isolation level: use {_SINGLE_OBJECT[name]}")
    if name not in _IMPLIES and name not in _BRACKETED:
        raise ValueError(unknown_name_message("consistency level", level, (*LEVELS, *PARTLY_CHECKED)))
    return name


def familiar_name(anomaly: str) -> str:
    """Return the common name of an anomaly, or an empty string if it has no other name."""
    return _FAMILIAR.get(anomaly) or _FAMILIAR.get(anomaly.removesuffix(PROCESS).removesuffix(REALTIME), "")


def uses_real_time(level: str) -> bool:
    """Return whether the level depends on when each transaction was invoked."""
    return "strong-read-uncommitted" in implied(level)


def ruled_out_by(anomaly: str) -> tuple[str, ...]:
    """Return the weakest levels that forbid the anomaly."""
    for place, suffix in enumerate((PROCESS, REALTIME)):
        if anomaly.endswith(suffix):
            return (_WITH_ORDER[anomaly.removesuffix(suffix)][place],)
    return ANOMALIES[anomaly][1]


@cache
def implied(level: str) -> frozenset[str]:
    """Return the level and every weaker one."""
    return frozenset({level}).union(*map(implied, _IMPLIES[level] if level in _IMPLIES else _BRACKETED[level][0]))


def proved_by(level: str) -> str:
    """Return the weakest exactly checked isolation level that implies `level`.

    The levels in LEVELS are checked exactly, so for them the result is `level` itself.
    """
    return _BRACKETED[level][1] if level in _BRACKETED else level


@cache
def forbids(level: str, anomaly: str) -> bool:
    """Return whether the level forbids the anomaly."""
    if anomaly in ("G-single", "fractured-read") and "consistent-view" in implied(level):
        return True  # Adya's PL-2+ is defined by cycles with one anti-dependency
    return not implied(level).isdisjoint(ruled_out_by(anomaly))


def weakest_broken(anomalies: Collection[str]) -> tuple[str, ...]:
    """Return the weakest levels that these anomalies violate."""
    broken = {level for level in LEVELS if any(forbids(level, anomaly) for anomaly in anomalies)}
    return tuple(level for level in LEVELS if level in broken and implied(level) & broken == {level})


def strongest_holding(anomalies: Collection[str]) -> tuple[str, ...]:
    """Return the strongest isolation levels that allow all of these anomalies.

    There can be several, because the levels are only partially ordered.
    """
    return _strongest([level for level in LEVELS if not any(forbids(level, anomaly) for anomaly in anomalies)])


def _strongest(some: Collection[str]) -> tuple[str, ...]:
    return tuple(level for level in LEVELS if [other for other in some if level in implied(other)] == [level])


def describe(stats: Mapping[str, Any]) -> list[str]:
    """Return lines that name the level checked and the levels that hold and fail, from the stats of a verdict."""
    if "holds" not in stats:
        return []
    level = stats["consistency"]
    is_open = level in _BRACKETED and level in stats["unproven"]
    unproven = [level for level in stats["holds"] if level in stats["unproven"]]
    lists = (
        ("Level checked", [level + (" (only in part, so a pass is not a proof)" if is_open else "")]),
        ("Strongest levels that hold", [level for level in stats["holds"] if level not in unproven]),
        ("No anomaly found (not a proof, because the order of writes was searched only in part)", unproven),
        ("Weakest levels that fail", stats["not"]),
    )
    lines = [f"{title}: {', '.join(names)}" for title, names in lists if names]
    if searched := stats.get("searched"):
        least = min(searched.values(), key=lambda one: one["searched"])
        lines.append(
            f"The search reached its limit. It covered {least['searched']:,} of {least['of']:,} transactions, in "
            f"windows of {least['window']:,}"
        )
    return lines


def without_real_time(stats: Mapping[str, Any]) -> dict[str, Any]:
    """Return a verdict's stats with the real-time isolation levels removed from those that hold.

    Each is replaced by the strongest levels that it implies and that do not depend on real time.
    """
    holding = {weaker for level in stats["holds"] for weaker in implied(level) if not uses_real_time(weaker)}
    strongest = [*_strongest(holding)]
    return {**stats, "holds": strongest, "unproven": strongest if stats["unproven"] else []}
