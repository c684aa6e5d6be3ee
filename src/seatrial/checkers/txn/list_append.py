"""Transactions that append to lists and read them whole: each read tells the order of all writes before it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Final

from seatrial.checkers.txn.graph import RW, UNREAD, WR, WW, Dependencies, Edge
from seatrial.checkers.txn.ops import (
    READ,
    Find,
    Identity,
    Transaction,
    Transactions,
    identity,
    shown,
    value_of,
    written,
)
from seatrial.checkers.txn.writes import NOBODY, Known, TransactionObjects
from seatrial.history import Json

APPEND: Final = "append"


@dataclass(slots=True)
class _List(Known):
    reads: list[tuple[int, list[Json]]] = field(default_factory=list)
    longest: list[Json] = field(default_factory=list)  # that was read
    reader: int = NOBODY  # of the longest
    ahead: list[tuple[int, Json]] = field(default_factory=list)  # who appended a value that it had read before
    updates: list[tuple[int, int]] = field(default_factory=list)  # length as read, and who then appended
    is_ordered: bool = True  # every list is a beginning of the longest, which has nothing twice
    places: dict[Identity, int] = field(default_factory=dict)  # of values in the longest
    # By place in the longest: who appended the first value that is there or further on.
    following: list[int] = field(default_factory=list)


class ListAppend(TransactionObjects[_List]):
    """What a history says of its lists."""

    operations = frozenset({APPEND, READ})

    def __init__(self, history: Transactions, find: Find) -> None:
        super().__init__(history, find, _List)

    def _enter(self, number: int, one: Transaction) -> None:
        known: dict[Identity, list[Json]] = {}  # as last read
        since: dict[Identity, list[Json]] = {}  # what it appended after that
        latest: dict[Identity, Identity] = {}  # the last value that it appended
        is_ok = one.is_ok
        for part in one.operations:
            here, name, value = self._object(part[1]), identity(part[1]), value_of(part)
            if part[0] == APPEND:
                appended = identity(value)
                here.writers[appended] = NOBODY if appended in here.writers else number
                if name in latest:
                    here.followed.add(latest[name])
                elif name in known:
                    here.updates.append((len(known[name]), number))
                latest[name] = appended
                if is_ok:
                    since.setdefault(name, []).append(value)
                    if name in known and value in known[name]:
                        here.ahead.append((number, value))
                continue
            if not is_ok:
                continue
            read = [] if value is None else value
            if type(read) is not list:
                self.undecided.append(f"{shown(part[1])} was read as {shown(value)}, which is no list")
                continue
            self.reads += 1
            own = since.pop(name, [])
            before = known.get(name)
            if read != (before if before is not None else read[: max(len(read) - len(own), 0)]) + own:
                self._disagree(here, one, read, before, own)
            known[name] = read
            here.reads.append((number, read))
            if here.reader == NOBODY or len(read) > len(here.longest):
                here.longest, here.reader = read, number

    def _disagree(
        self, here: _List, one: Transaction, read: list[Json], before: list[Json] | None, own: list[Json]
    ) -> None:
        key = shown(here.key)
        did = [f"had read {key} as {shown(before)}"] if before is not None else []
        did += [f"had appended {', '.join(map(shown, own))} to {key}"] if own else []
        self._find("internal", f"T1 {' and '.join(did)}, and then read it as {shown(read)}", here, one)

    def _is_told_apart(self, here: _List) -> bool:
        twice = [value for value, writer in here.writers.items() if writer == NOBODY]
        if twice:
            self.undecided.append(
                f"{shown(twice[0])} was appended to {shown(here.key)} more than once: whose it is cannot be told"
            )
        return not twice

    def _judge(self, here: _List) -> None:
        for number, value in here.ahead:
            message = f"T1 read {shown(value)} of {shown(here.key)} before it appended it itself"
            self._find("future-read", message, here, self._all[number])
        longest = here.longest
        names = [identity(value) for value in longest]
        here.places = {name: place for place, name in enumerate(names)}
        if len(here.places) < len(names):
            here.is_ordered = False
            twice = next(value for place, value in enumerate(longest) if here.places[names[place]] != place)
            message = f"T1 read {shown(twice)} twice in {shown(here.key)}"
            self._find("duplicate-elements", message, here, self._all[here.reader])
        for number, read in here.reads:
            if read != longest[: len(read)]:
                self._incompatible(here, number, read)
        if here.reader != NOBODY:
            self._sources(here, here.reader, longest)
        if here.is_ordered:
            self._turned_round(here, names)
            self._lost_updates(here)
        for number, read in here.reads:
            last = identity(read[-1]) if read else ""
            if read and last in here.followed and (writer := here.writers[last]) != number:
                message = f"T1 read {shown(here.key)} up to {shown(read[-1])}, behind which T2 appended more to it"
                self._find("G1b", message, here, self._all[number], self._all[writer])

    def _turned_round(self, here: _List, names: Sequence[Identity]) -> None:
        """What one transaction appended stands as it appended it."""
        writers = here.writers
        own = [
            (one, behind) for one, behind in pairwise(names) if one in writers and writers[one] == writers.get(behind)
        ]
        appended = {value: place for place, value in enumerate(writers)} if own else {}
        for one, following in own:
            if appended[one] > appended[following]:
                value = shown(here.longest[here.places[following]])
                message = (
                    f"T1 read {shown(here.key)} with {value} behind {shown(one)}, and T2 had appended {value} first"
                )
                involved = self._all[here.reader], self._all[writers[one]]
                self._find("incompatible-order", message, here, *involved)
                return

    def _incompatible(self, here: _List, number: int, read: list[Json]) -> None:
        if here.is_ordered:
            message = (
                f"T1 read {shown(here.key)} as {shown(read)} and T2 as {shown(here.longest)}: neither can have become "
                "the other"
            )
            self._find("incompatible-order", message, here, self._all[number], self._all[here.reader])
        here.is_ordered = False
        self._sources(here, number, read)

    def _sources(self, here: _List, number: int, read: Sequence[Json]) -> None:
        """Where the values of a list came from."""
        aborted: tuple[Json, Transaction] | None = None
        reader = self._all[number]
        for value in read:
            name = identity(value)
            writer = here.writers.get(name)
            if writer is not None:
                self._happened[writer] = True
                if aborted is not None:
                    behind = f"{shown(here.key)} behind {shown(aborted[0])}"
                    message = f"T2 appended {shown(value)} to {behind} of T1, which surely was aborted"
                    self._find("dirty-update", message, here, aborted[1], self._all[writer])
                    aborted = None
            elif name in here.aborted:
                aborted = (value, here.aborted[name])
                message = (
                    f"T1 read {shown(value)} of {shown(here.key)}, which T2 had appended, and T2 surely was aborted"
                )
                self._find("G1a", message, here, reader, aborted[1])
            else:
                message = f"T1 read {shown(value)} of {shown(here.key)}, which nobody ever tried to append"
                self._find("phantom", message, here, reader)

    def _lost_updates(self, here: _List) -> None:
        """Two that read the same list and then appended: the later one did not see what it appended to."""
        first: dict[int, int] = {}
        for length, number in here.updates:
            other = first.setdefault(length, number)
            if other != number:
                read = shown(here.longest[:length])
                message = f"T1 and T2 both read {shown(here.key)} as {read}, and then both appended to it"
                self._find("lost-update", message, here, self._all[other], self._all[number])

    def connect(self, graph: Dependencies) -> None:
        """Add what comes before what."""
        for here in self._objects.values():
            self._connect(here, graph)

    def _connect(self, here: _List, graph: Dependencies) -> None:
        writers = here.writers
        order = [writers.get(identity(value), NOBODY) for value in here.longest]
        last: list[int] = []  # who read a list behind which nothing is known to follow
        if here.is_ordered:
            for before, after in pairwise(writer for writer in order if writer != NOBODY):
                graph.add(before, after, WW)
            following = here.following = [*order, NOBODY]
            for place in range(len(order) - 1, -1, -1):
                if following[place] == NOBODY:
                    following[place] = following[place + 1]
        for number, read in here.reads:
            if read:
                writer = order[len(read) - 1] if here.is_ordered else writers.get(identity(read[-1]), NOBODY)
                if writer != NOBODY:
                    graph.add(writer, number, WR)
            if here.is_ordered:
                if (writer := here.following[len(read)]) == NOBODY:
                    last.append(number)
                else:
                    graph.add(number, writer, RW)
        if last:
            # What was appended and never read came after all that was read.
            unread = {
                writer for value, writer in writers.items() if value not in here.places and self._happened[writer]
            }
            graph.add_all(last, sorted(unread), RW)
            latest = next((writer for writer in reversed(order) if writer != NOBODY), NOBODY)
            for writer in unread if latest != NOBODY and here.is_ordered else ():
                graph.add(latest, writer, UNREAD)

    def why(self, edge: Edge, source: str, target: str) -> str:
        """Why one transaction comes before the other, in words that call them by these names."""
        first, second = self._all[edge.source], self._all[edge.target]
        if edge.kind == RW:
            for part in first.operations:
                here = self._objects.get(identity(part[1]))
                if part[0] != READ or here is None or not here.is_ordered:
                    continue
                read = value_of(part) or []
                for key, value in written(second):
                    place = here.places.get(identity(value), len(here.longest))
                    if identity(key) == identity(part[1]) and place >= len(read):
                        return f"{source} read {shown(key)} as {shown(read)}, without {shown(value)} of {target}"
        elif edge.kind == WR:
            for part in second.operations:
                read = value_of(part)
                if part[0] == READ and read and self._writer(part[1], read[-1]) == edge.source:
                    return f"{target} read {shown(read[-1])} of {shown(part[1])}, which {source} had appended"
        elif edge.kind == UNREAD:
            for key, value in written(second):
                here = self._objects.get(identity(key))
                if here is not None and here.is_ordered and identity(value) not in here.places:
                    last = next((one for one in reversed(here.longest) if identity(one) in here.writers), None)
                    if last is not None and here.writers[identity(last)] == edge.source:
                        appended = f"{target} appended {shown(value)} to {shown(key)}"
                        return f"{appended}, and nobody read it, not even behind {shown(last)} of {source}"
        else:
            for key, value in written(first):
                here = self._objects.get(identity(key))
                if here is None or not here.is_ordered:
                    continue
                place = here.places.get(identity(value), len(here.longest))
                for behind in here.longest[place + 1 :]:
                    if (writer := here.writers.get(identity(behind), NOBODY)) == edge.target:
                        appended = f"{target} appended {shown(behind)} to {shown(key)}"
                        return f"{appended} behind {shown(value)} of {source}"
                    if writer not in (NOBODY, edge.source):
                        break
        raise AssertionError(f"no reason for {edge}")

    def _writer(self, key: Json, value: Json) -> int:
        here = self._objects.get(identity(key))
        return NOBODY if here is None else here.writers.get(identity(value), NOBODY)
