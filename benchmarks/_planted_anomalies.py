"""Long register histories with one small history planted in them, whose verdict the brute-force search gives."""

from __future__ import annotations

import random
from bisect import bisect_right
from dataclasses import replace
from typing import Any, Final

from _isolation_reference import holds, stale_history
from _random_transactions import SNAPSHOT, Txn, history_of
from seatrial.checkers.base import Evidence, Verdict
from seatrial.checkers.txn.checker import Transactional
from seatrial.checkers.txn.ops import Find, Transactions
from seatrial.checkers.txn.rw_register import RwRegister

CLIENTS: Final = 10


def background(rng: random.Random, count: int, level: str, *, keys: int = 20, lag: int = 60) -> list[Txn]:
    """Return a history that satisfies the level, but not real time: a snapshot may be `lag` ticks old.

    A transaction takes about 10 ticks. Under serializability, only those that write nothing use an old snapshot.
    """
    free_at, made = [0] * CLIENTS, []
    for number in range(count):
        client = min(range(CLIENTS), key=free_at.__getitem__)
        begin = free_at[client] + rng.randint(1, 3)
        free_at[client] = begin + rng.randint(1, 16)
        names = [f"k{rng.randrange(keys)}" for _ in range(rng.randint(1, 4))]
        asked = [["w", key, 4 * number + n] if rng.random() < 0.5 else ["r", key, None] for n, key in enumerate(names)]
        made.append(Txn(10 + client, begin, free_at[client], asked))
    versions: dict[str, list[tuple[float, Any]]] = {f"k{key}": [(-1e9, None)] for key in range(keys)}
    for now, place in sorted((rng.uniform(one.begin, one.end), place) for place, one in enumerate(made)):
        one, own = made[place], {}
        conflicts = [versions[key][-1][0] for f, key, _ in one.asked if f == "w"]
        since = now if conflicts and level != SNAPSHOT else max([now - rng.uniform(0, lag), *conflicts])
        for f, key, value in one.asked:
            if f == "w":
                own[key] = value
            seen = versions[key][bisect_right(versions[key], since, key=lambda version: version[0]) - 1][1]
            one.told.append([f, key, own.get(key, seen)])
        for key, value in own.items():
            versions[key].append((now, value))
    return made


class _WithoutSearch(RwRegister):
    def to_search(self, suspects: Any) -> tuple[tuple[()], tuple[()]]:
        return (), ()


def check(made: list[Txn], level: str, *, searches: bool = True) -> Verdict:
    def objects(history: Transactions, find: Find) -> RwRegister:
        return (RwRegister if searches else _WithoutSearch)(history, find)

    checker = Transactional(name="rw-register", operations=RwRegister.operations, objects=objects, consistency=level)
    return checker.check(Evidence(history=history_of(made)))


def small(rng: random.Random, level: str, *, is_valid: bool) -> list[Txn]:
    """Return a small history that is valid, or one whose anomaly only the search for a version order finds."""
    while True:
        made = stale_history(rng, "w", transactions=rng.randint(4, 7))
        if holds(made, level) is is_valid and not check(made, level, searches=False).anomalies:
            return made


def planted(rng: random.Random, long: list[Txn], short: list[Txn]) -> list[Txn]:
    """Spread the short history over a random part of the long one. A write of an unread value links each to it."""
    length = long[-1].end
    stretch = rng.choice((1, 1, max(length // 100, 1)))
    start = rng.randrange(max(length - stretch * max(one.end for one in short), 1))
    moved = []
    for number, one in enumerate(short):
        link = ["w", f"k{rng.randrange(4)}", -1 - number]
        begin, end = start + stretch * one.begin, start + stretch * one.end
        moved.append(replace(one, asked=[*one.asked, link], told=[*one.told, link], begin=begin, end=end))
    return long + moved
