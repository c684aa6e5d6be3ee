"""A brute-force decision of every isolation level, written from the definitions. It shares no code with the checker.

The search tries every commit order. The versions of a key are the states that the transactions leave in that order.
Each level then limits the versions that a read may return. Snapshot isolation is decided by `_random_transactions`,
which runs starts and commits on real objects.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Any, Final

from _random_transactions import Txn, is_explained, run
from seatrial.history import OpType

LEVELS: Final = (
    *(
        f"{order}{level}"
        for level in ("read-uncommitted", "read-committed", "snapshot-isolation")
        for order in ("", "strong-session-", "strong-")
    ),
    *("monotonic-atomic-view", "read-atomic", "cursor-stability", "repeatable-read"),
    *("serializable", "strong-session-serializable", "strict-serializable"),
)
PARTLY_CHECKED: Final = ("monotonic-view", "causal-cerone", "prefix")


def holds(made: Sequence[Txn], level: str) -> bool:
    """Return whether some execution that the level allows gives every response."""
    if level.endswith(("serializable", "snapshot-isolation")):
        return is_explained(made, level)
    seen = {(key, item) for one in _ok(made) for f, key, value in one.told if f == "r" for item in _items(value)}
    if not seen <= {(key, value) for one in made for f, key, value in one.asked if f != "r"}:
        return False
    if level.endswith("read-uncommitted"):  # aborted reads are allowed, so an unanswered transaction may have aborted
        return _extend([], _ok(made), level, _agreed_lists(made))
    committed = [
        one
        for one in made
        if one.outcome is OpType.OK
        or (one.outcome is OpType.INFO and any((key, value) in seen for f, key, value in one.asked if f != "r"))
    ]
    return _extend([], committed, level, _agreed_lists(made))


def _ok(made: Sequence[Txn]) -> list[Txn]:
    return [one for one in made if one.outcome is OpType.OK]


def _items(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [] if value is None else [value]


def _agreed_lists(made: Sequence[Txn]) -> dict[str, list[Any] | None]:
    """Return the longest read of each list whose reads are all prefixes of it. None marks a duplicated element."""
    reads: dict[str, list[list[Any]]] = {}
    for one in _ok(made):
        for f, key, value in one.told:
            if f == "r" and isinstance(value, list):
                reads.setdefault(key, []).append(value)
    found: dict[str, list[Any] | None] = {}
    for key, lists in reads.items():
        longest = max(lists, key=len)
        if any(len(set(one)) < len(one) for one in lists):
            found[key] = None
        elif all(one == longest[: len(one)] for one in lists):
            found[key] = longest
    return found


def _extend(done: list[Txn], waiting: list[Txn], level: str, lists: dict[str, list[Any] | None]) -> bool:
    if level.endswith("read-uncommitted") and not _is_write_order(done, waiting, lists):
        return False
    for one in waiting:
        rest = [other for other in waiting if other is not one]
        if any(_must_precede(other, one, level) for other in rest):
            continue
        unconstrained = level.endswith("read-uncommitted") or one.outcome is not OpType.OK
        one.past = set()
        if (unconstrained or _reads_fit(one, done, level)) and _extend([*done, one], rest, level, lists):
            return True
    return not waiting


def _must_precede(first: Txn, second: Txn, level: str) -> bool:
    if first.outcome is not OpType.OK or first.end >= second.begin or not level.startswith("strong-"):
        return False
    return "session" not in level or (first.client == second.client and second.outcome is OpType.OK)


def _is_write_order(done: list[Txn], waiting: list[Txn], lists: dict[str, list[Any] | None]) -> bool:
    """PL-1 constrains only writes. Reads are evidence of their order: whole transactions follow each other."""
    for key, read in lists.items():
        if read is None:
            return False
        owner = {v: id(one) for one in (*done, *waiting) for f, k, v in one.asked if f != "r" and k == key}
        expected = [id(one) for one in done for f, k, _ in one.asked if f != "r" and k == key]
        if any(a != b for a, b in zip([owner[v] for v in read if v in owner], expected, strict=False)):
            return False
    return True


def _reads_fit(one: Txn, done: list[Txn], level: str) -> bool:
    """Return whether a transaction can commit after `done`."""
    objects: dict[str, Any] = {}
    versions: dict[str, list[tuple[int, Any]]] = {key: [(-1, None)] for _, key, _ in one.asked}
    for place, other in enumerate(done):
        run(other.asked, objects)
        for key in {key for f, key, _ in other.asked if f != "r"} & versions.keys():
            versions[key].append((place, objects[key]))
    own: dict[str, list[Any]] = {}  # the states that this transaction has written
    last_read: dict[str, int] = {}
    observed: set[int] = set()
    reads: list[tuple[set[int], set[int]]] = []  # for each read: the writers observed before it, and those it missed
    for f, key, value in one.told:
        if f != "r":
            if level == "cursor-stability" and key not in own and last_read.get(key, 0):
                return False
            run([[f, key, value]], objects)
            own.setdefault(key, []).append(objects[key])
            continue
        state = tuple(value) or None if isinstance(value, list) else value
        states = [known for _, known in versions[key]]
        if state not in states and state not in own.get(key, ()):
            return False
        at = states.index(state) if state in states else len(states)
        missed = {place for place, _ in versions[key][at + 1 :]}
        if level == "repeatable-read" and missed:
            return False
        if level in ("read-atomic", "causal-cerone", "prefix") and key in own and state != own[key][-1]:
            return False
        last_read[key] = len(missed)
        reads.append((set(observed), missed))
        observed |= {place for place, _ in versions[key][0 if isinstance(value, list) else at : at + 1]}
    if level in PARTLY_CHECKED:
        return _causes_fit(one, done, level, reads, observed)
    if level == "read-atomic":
        return not any(observed & missed for _, missed in reads)
    return level != "monotonic-atomic-view" or not any(before & missed for before, missed in reads)


def _causes_fit(
    one: Txn, done: list[Txn], level: str, reads: list[tuple[set[int], set[int]]], observed: set[int]
) -> bool:
    """Return whether no read misses a transaction that was observed through others. `done` holds their places."""

    def past(places: set[int]) -> set[int]:
        return places.union(*(done[place].past for place in places if place >= 0))

    one.past = set(range(max(observed, default=-1) + 1)) if level == "prefix" else past(observed)
    return not any((past(before) if level == "monotonic-view" else one.past) & missed for before, missed in reads)


def stale_history(rng: random.Random, write: str, *, transactions: int, keys: int = 2) -> list[Txn]:
    """Return a history in which each transaction reads random committed versions. Most anomalies in it are cycles."""
    made: list[Txn] = []
    free_at, values = [0] * 4, iter(range(1, 1000))
    for _ in range(transactions):
        client = rng.randrange(len(free_at))
        begin = free_at[client] + rng.randint(1, 4)
        free_at[client] = begin + rng.randint(1, 8)
        names = [f"x{rng.randrange(keys)}" for _ in range(rng.randint(1, 3))]
        asked = [[write, key, next(values)] if rng.random() < 0.5 else ["r", key, None] for key in names]
        made.append(Txn(client, begin, free_at[client], asked))
    states: list[dict[str, Any]] = [{}]
    for one in sorted(made, key=lambda one: rng.uniform(one.begin - 2, one.end + 2)):
        snapshot = rng.choice(states[-3:])
        view = {f"x{n}": (snapshot if rng.random() < 0.8 else rng.choice(states)).get(f"x{n}") for n in range(keys)}
        one.told = run(one.asked, {key: value for key, value in view.items() if value is not None})
        states.append(dict(states[-1]))
        if rng.random() < 0.95:
            run(one.asked, states[-1])
    return made
