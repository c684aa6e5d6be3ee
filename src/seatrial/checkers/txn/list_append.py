"""Transactions that append to lists and read them whole. Each read reveals the order of all earlier appends."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import permutations
from typing import Final

from seatrial.checkers.txn.graph import RW, WR, WW, Dependencies, Edge
from seatrial.checkers.txn.levels import LEVELS
from seatrial.checkers.txn.ops import (
    READ,
    Find,
    Identity,
    Transaction,
    Transactions,
    identity,
    shown,
    shown_identity,
    value_of,
    written,
)
from seatrial.checkers.txn.writes import NOBODY, UNORDERED, KeyWrites, TransactionObjects
from seatrial.history import Json

APPEND: Final = "append"


@dataclass(slots=True)
class _List(KeyWrites):
    reads: list[tuple[int, list[Json]]] = field(default_factory=list)
    longest: list[Json] = field(default_factory=list)  # the longest list that was read
    reader: int = NOBODY  # the transaction that read it
    ahead: list[tuple[int, Json]] = field(default_factory=list)  # appends of a value that the same transaction had read
    updates: list[tuple[int, int]] = field(default_factory=list)  # (length read, transaction that then appended)
    is_ordered: bool = True  # every read is a prefix of the longest, which has no duplicates
    places: dict[Identity, int] = field(default_factory=dict)  # position of each value in the longest
    order: list[int] = field(default_factory=list)  # the writer of each value in the longest
    unread: list[int] = field(default_factory=list)  # committed writers of values that no read contains
    previous: dict[Identity, Identity] = field(default_factory=dict)  # the value that the same writer appended before


def _own_reads(here: _List, number: int) -> Iterator[list[Json]]:
    """Yield the results of the reads of this key by transaction `number`, latest first.

    That transaction must be the one that was recorded last.
    """
    for reader, read in reversed(here.reads):
        if reader != number:
            return
        yield read


class ListAppend(TransactionObjects[_List]):
    """Infers the dependencies between the transactions of a list-append history."""

    operations = frozenset({APPEND, READ})

    def __init__(self, history: Transactions, find: Find, *, whole_keys: Collection[Identity] | None = None) -> None:
        """Analyze a history, or an excerpt that may omit the writers of all keys except `whole_keys`."""
        self._whole_keys = whole_keys
        super().__init__(history, find, _List)
        self._unanswered = {number for number, one in enumerate(self._all) if one.end is None}

    def _enter(self, number: int, one: Transaction) -> None:
        known: dict[Identity, list[Json]] = {}  # each list as this transaction last read it
        since: dict[Identity, list[Json]] = {}  # the values appended after that read
        latest: dict[Identity, Identity] = {}  # the last value appended
        is_ok, objects = one.end is not None, self._objects
        for part in one.operations:
            key, value = part[1], part[2] if len(part) == 3 else None
            name = key if type(key) is int or type(key) is str else identity(key)
            here = objects.get(name) or self._object(key)
            if part[0] == APPEND:
                appended = value if type(value) is int else identity(value)
                here.writers[appended] = NOBODY if appended in here.writers else number
                if name in latest:
                    here.followed.add(latest[name])
                    here.previous[appended] = latest[name]
                elif name in known:
                    here.updates.append((len(known[name]), number))
                latest[name] = appended
                since.setdefault(name, []).append(value)
                if name in known and any(value in read for read in _own_reads(here, number)):
                    here.ahead.append((number, value))
            elif is_ok:
                read = [] if value is None else value
                if type(read) is not list:
                    self.undecided.append(f"{shown(key)} was read as {shown(value)}, which is not a list")
                    continue
                self.reads += 1
                if name in latest or name in known:
                    own, before = since.pop(name, []), known.get(name)
                    if read != (before if before is not None else read[: max(len(read) - len(own), 0)]) + own:
                        self._disagree(here, one, read, before, own)
                known[name] = read
                here.reads.append((number, read))
                if len(read) > len(here.longest) or here.reader == NOBODY:
                    here.longest, here.reader = read, number

    def _disagree(
        self, here: _List, one: Transaction, read: list[Json], before: list[Json] | None, own: list[Json]
    ) -> None:
        key = shown(here.key)
        did = [f"had read {key} as {shown(before)}"] if before is not None else []
        did += [f"had appended {', '.join(map(shown, own))} to {key}"] if own else []
        self._find("internal", f"T1 {' and '.join(did)}, and then read it as {shown(read)}", here, one)

    def _has_unique_values(self, here: _List) -> bool:
        twice = [value for value, writer in here.writers.items() if writer == NOBODY]
        if twice:
            self.undecided.append(
                f"{shown(twice[0])} was appended to {shown(here.key)} more than once, so its writer is ambiguous"
            )
        return not twice

    def _check_key(self, here: _List) -> None:
        for number, value in here.ahead:
            message = f"T1 read {shown(value)} from {shown(here.key)} before it appended that value"
            self._find("future-read", message, here, self._all[number])
        longest = here.longest
        names = [value if type(value) is int else identity(value) for value in longest]
        here.order = [here.writers.get(name, NOBODY) for name in names]
        here.places = {name: place for place, name in enumerate(names)}
        if len(here.places) < len(names):
            here.is_ordered = False
            self._check_duplicates(here, here.reader, longest)
        # The reads already checked, by object identity. Equal reads from a file share one object.
        prefixes: set[int] = set()
        for number, read in here.reads:
            if id(read) in prefixes:
                continue
            if read == longest[: len(read)]:
                prefixes.add(id(read))
            else:
                self._incompatible(here, number, read)
        if NOBODY in here.order and (self._whole_keys is None or here.key in self._whole_keys):
            self._sources(here, here.reader, longest)
        else:
            for writer in {*here.order} - {NOBODY}:
                self._happened[writer] = True
        if here.is_ordered:
            self._check_program_order(here)
            self._lost_updates(here)
        for number, read in here.reads if here.followed else ():
            last = "" if not read else read[-1] if type(read[-1]) is int else identity(read[-1])
            if read and last in here.followed and (writer := here.writers[last]) != number:
                message = (
                    f"T1 read {shown(here.key)} up to {shown(read[-1])}, an intermediate state of T2, which "
                    "appended more to it"
                )
                self._find("G1b", message, here, self._all[number], self._all[writer])

    def _check_duplicates(self, here: _List, number: int, read: list[Json]) -> None:
        for name, count in Counter(map(identity, read)).most_common(1):
            if count > 1:
                message = (
                    f"T1 read {shown_identity(name)} {'twice' if count == 2 else f'{count} times'} in {shown(here.key)}"
                )
                self._find("duplicate-elements", message, here, self._all[number])

    def _check_program_order(self, here: _List) -> None:
        """Check that the appends of each transaction appear in the order in which it made them."""
        for value, earlier in here.previous.items():
            if value in here.places and here.places.get(earlier, UNORDERED) > here.places[value]:
                first, second = shown_identity(earlier), shown_identity(value)
                found = f"{first} after {second}" if earlier in here.places else f"{second} but without {first}"
                message = f"T1 read {shown(here.key)} with {found}, although T2 had appended {first} first"
                self._find("incompatible-order", message, here, self._all[here.reader], self._all[here.writers[value]])
                return

    def _incompatible(self, here: _List, number: int, read: list[Json]) -> None:
        if here.is_ordered:
            message = (
                f"T1 read {shown(here.key)} as {shown(read)} and T2 as {shown(here.longest)}, and neither is a "
                "prefix of the other"
            )
            self._find("incompatible-order", message, here, self._all[number], self._all[here.reader])
        here.is_ordered = False
        self._check_duplicates(here, number, read)
        self._sources(here, number, read)

    def _sources(self, here: _List, number: int, read: Sequence[Json]) -> None:
        """Check that every element of `read` was appended by a transaction that did not abort.

        `read` is the list that transaction `number` read.
        """
        aborted: tuple[Json, Transaction] | None = None
        reader = self._all[number]
        for value in read:
            name = identity(value)
            writer = here.writers.get(name)
            if writer is not None:
                self._happened[writer] = True
                if aborted is not None:
                    behind = f"{shown(here.key)} after {shown(aborted[0])}"
                    message = f"T2 appended {shown(value)} to {behind} of T1, which aborted"
                    self._find("dirty-update", message, here, aborted[1], self._all[writer])
                    aborted = None
            elif name in here.aborted:
                aborted = (value, here.aborted[name])
                message = f"T1 read {shown(value)} from {shown(here.key)}, which T2 had appended before it aborted"
                self._find("G1a", message, here, reader, aborted[1])
            else:
                message = f"T1 read {shown(value)} from {shown(here.key)}, which no transaction tried to append"
                self._find("phantom", message, here, reader)

    def _lost_updates(self, here: _List) -> None:
        """Report lost updates: a transaction read a list, another appended to it, and then the first appended too."""
        first: dict[int, int] = {}
        updates = set(here.updates)
        for length, number in here.updates:
            other = first.setdefault(length, number)
            if other != number:
                read = shown(here.longest[:length])
                message = f"T1 and T2 both read {shown(here.key)} as {read}, and then both appended to it"
                self._find("lost-update", message, here, self._all[other], self._all[number])
                continue
            other = here.order[length] if length < len(here.order) else NOBODY
            if other not in (number, NOBODY) and (length, other) not in updates:
                read = shown(here.longest[:length])
                message = f"T1 read {shown(here.key)} as {read} and then appended to it, but T2 appended in between"
                self._find("lost-update", message, here, self._all[number], self._all[other])

    def connect(self, graph: Dependencies, *, has_real_time: bool) -> None:
        for here in self._objects.values():
            self._connect(here, graph)

    def _connect(self, here: _List, graph: Dependencies) -> None:
        writers, order, add = here.writers, here.order, graph.add
        if not here.is_ordered:
            for number, read in here.reads:
                if read and (writer := writers.get(identity(read[-1]), NOBODY)) != NOBODY:
                    add(writer, number, WR)
            return
        known = [writer for writer in order if writer != NOBODY]
        graph.add_each(known, known[1:], WW)
        following = [*order, NOBODY]  # per position: the first known writer at or after it
        for place in range(len(order) - 1, -1, -1) if len(known) < len(order) else ():
            if following[place] == NOBODY:
                following[place] = following[place + 1]
        readers, lengths = [number for number, _ in here.reads], [len(read) for _, read in here.reads]
        overwriters = [following[length] for length in lengths]
        graph.add_each(map([NOBODY, *order].__getitem__, lengths), readers, WR)
        graph.add_each(readers, overwriters, RW)
        last = [number for number, writer in zip(readers, overwriters, strict=True) if writer == NOBODY]
        # A committed append that no read contains follows every append that was read.
        unread = {writers[value] for value in writers.keys() - here.places.keys()}
        here.unread = sorted(writer for writer in unread if self._happened[writer])
        graph.add_all(last, here.unread, RW)
        graph.add_all(known[-1:], here.unread, WW)
        # Where aborted reads are allowed, a writer with an unknown outcome may have aborted, so order the others too.
        if self._unanswered and not self._unanswered.isdisjoint(known):
            certain = [writer for writer in known if writer not in self._unanswered]
            graph.add_each(certain, certain[1:], WW)
            graph.add_all(certain[-1:], here.unread, WW)

    def find_fractured_reads(self, suspects: Collection[int], find: Find) -> None:
        for number in suspects:
            one = self._all[number]
            reads = [
                (here, len(read))
                for part in (one.operations if one.is_ok else ())
                if part[0] == READ and type(read := value_of(part) or []) is list
                if (here := self._objects.get(identity(part[1]))) is not None and here.is_ordered
            ]
            for (seen_at, (seen, length)), (missed_at, (missed, end)) in permutations(enumerate(reads), 2):
                torn = {*missed.order[end:], *missed.unread}.intersection(seen.order[:length]) - {number, NOBODY}
                if torn:
                    message = (
                        f"T1 read an append of T2 to {shown(seen.key)}, but read {shown(missed.key)} as "
                        f"{shown(missed.longest[:end])}, without the append of T2"
                    )
                    name = "non-monotonic-view" if seen_at < missed_at else "fractured-read"
                    find(name, message, (one, self._all[min(torn)]), missed.key)

    def to_search(self, suspects: Collection[int]) -> tuple[Collection[str], Collection[int]]:
        # Only appends that were never read have an unknown order, and it matters only on cycles.
        inside = set(suspects)
        if any(len(inside.intersection(here.unread)) > 1 for here in self._objects.values()):
            return [level for level in LEVELS if level.endswith(("snapshot-isolation", "cursor-stability"))], suspects
        return (), suspects

    def _rank(self, here: _List, value: Json) -> int | None:
        return here.places.get(identity(value), UNORDERED) if here.is_ordered else None

    def _source(self, here: _List, read: Json) -> int | None:
        if not here.is_ordered or type(read or []) is not list:
            return None
        return here.writers.get(identity(read[-1])) if read else NOBODY

    def why(self, edge: Edge, source: str, target: str) -> str:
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
                        return (
                            f"{source} read {shown(key)} as {shown(read)} and missed {target}'s append of "
                            f"{shown(value)}"
                        )
        elif edge.kind == WR:
            for part in second.operations:
                read = value_of(part)
                if part[0] == READ and read and self._writer(part[1], read[-1]) == edge.source:
                    return f"{target} read {source}'s append of {shown(read[-1])} to {shown(part[1])}"
        else:
            for key, value in written(first):
                here = self._objects.get(identity(key))
                if here is None or not here.is_ordered:
                    continue
                place = here.places.get(identity(value), len(here.longest))
                for behind in here.longest[place + 1 :]:
                    if (writer := here.writers.get(identity(behind), NOBODY)) == edge.target:
                        appended = f"{target} appended {shown(behind)} to {shown(key)}"
                        return f"{appended} after {source} appended {shown(value)}"
                    if writer not in (NOBODY, edge.source) and writer not in self._unanswered:
                        break
            for key, value in written(second):
                here = self._objects.get(identity(key))
                if here is not None and here.is_ordered and identity(value) not in here.places:
                    last = next((one for one in here.longest[::-1] if self._writer(key, one) == edge.source), None)
                    if last is not None:
                        appended = f"{target} appended {shown(value)} to {shown(key)}"
                        return f"{appended}, and a read that has {source}'s append of {shown(last)} does not contain it"
        raise AssertionError(f"no operation of the two transactions explains the dependency {edge}")

    def _writer(self, key: Json, value: Json) -> int:
        here = self._objects.get(identity(key))
        return NOBODY if here is None else here.writers.get(identity(value), NOBODY)
