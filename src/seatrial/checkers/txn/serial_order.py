"""Searches for a strictly serial order of register transactions, in one pass if few of them run at a time.

A transaction can run once its predecessors have, and if every version that it overwrites has had all its readers. So
the state of the search is only the set of transactions that have run (Biswas and Enea, OOPSLA 2019). One whose writes
nobody reads blocks nothing, and runs as soon as it can. Only the others are choices.

Invariant: the search succeeds only if it has run every transaction by these rules, which proves the history valid.
"""

from __future__ import annotations

from bisect import insort
from collections import deque
from collections.abc import Iterator, Sequence
from typing import Final, TypeAlias

_REMEMBERED: Final = 300  # the choices that can be taken back
_DEAD_ENDS_MAX: Final = 30_000  # without getting any further

# A transaction's latest time, number, earliest time, whether it blocks nothing, predecessors, and two lists by key.
# The first has the readers that may be waiting for each key that it writes: 1 for itself, or 0. The second has the
# changes that it makes to these numbers.
Entry: TypeAlias = tuple[int, int, int, bool, Sequence[int], Sequence[tuple[int, int]], Sequence[tuple[int, int]]]


class SerialOrder:
    """The search. `entries` come in the order of their earliest times.

    `readers` has, for each key, the number of transactions that have yet to read its current version.
    """

    def __init__(self, entries: Iterator[Entry], count: int, readers: list[int]) -> None:
        self._entries = entries
        self._readers = readers
        self._done = bytearray(count)
        self._upcoming: list[Entry] = []  # taken from `entries`, but not open; the next one is last

    def obstacle(self) -> int | None:
        """Return None if there is an order, and otherwise the time beyond which the search did not get."""
        trail: deque[tuple[list[Entry], int, list[Entry], list[Entry]]] = deque(maxlen=_REMEMBERED)
        dead: set[tuple[int, ...]] = set()
        waiting = self._advance([], [], [])
        first = furthest = 0
        while waiting:
            if waiting[0][0] > furthest:
                furthest = waiting[0][0]
                dead.clear()
            place = None if dead and self._state(waiting) in dead else self._choice(waiting, first)
            if place is not None:
                ran: list[Entry] = [waiting[place]]
                opened: list[Entry] = []
                trail.append((waiting, place + 1, ran, opened))
                self._run(waiting[place])
                waiting = self._advance(waiting[:place] + waiting[place + 1 :], ran, opened)
                first = 0
            elif trail and len(dead) < _DEAD_ENDS_MAX:
                dead.add(self._state(waiting))
                waiting, first, ran, opened = trail.pop()
                self._undo(ran, opened)
            else:
                return furthest
        return None

    @staticmethod
    def _state(waiting: Sequence[Entry]) -> tuple[int, ...]:
        return tuple([entry[1] for entry in waiting])

    def _can_run(self, entry: Entry) -> bool:
        for predecessor in entry[4]:
            if not self._done[predecessor]:
                return False
        for key, own in entry[5]:  # noqa: SIM110  (a generator would double the time of the search)
            if self._readers[key] != own:
                return False
        return True

    def _run(self, entry: Entry) -> None:
        self._done[entry[1]] = True
        for key, change in entry[6]:
            self._readers[key] += change

    def _undo(self, ran: Sequence[Entry], opened: Sequence[Entry]) -> None:
        self._upcoming += reversed(opened)
        for entry in ran:
            self._done[entry[1]] = False
            for key, change in entry[6]:
                self._readers[key] -= change

    def _choice(self, waiting: Sequence[Entry], first: int) -> int | None:
        for place in range(first, len(waiting)):
            if self._can_run(waiting[place]):
                return place
        return None

    def _advance(self, waiting: list[Entry], ran: list[Entry], opened: list[Entry]) -> list[Entry]:
        """Open the transactions that real time allows, and run those that block nothing. Return the others."""
        upcoming = self._upcoming
        while True:
            while entry := upcoming.pop() if upcoming else next(self._entries, None):
                if waiting and entry[2] > waiting[0][0]:
                    upcoming.append(entry)
                    break
                opened.append(entry)
                insort(waiting, entry)
            blocked = []
            for entry in waiting:
                if entry[3] and self._can_run(entry):
                    self._run(entry)
                    ran.append(entry)
                else:
                    blocked.append(entry)
            if len(blocked) == len(waiting):
                return waiting
            waiting = blocked
