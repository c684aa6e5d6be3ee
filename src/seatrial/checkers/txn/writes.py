"""The state shared by all object types of transactions: the writer of each value, and the aborted writes.

A value must be written to a key only once, so that it identifies its transaction. Otherwise the key is undecided. A
transaction with an unknown outcome counts as committed only if one of its writes was read.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import ClassVar, Final, Generic, NamedTuple, TypeVar

from seatrial.checkers.txn.graph import Dependencies, Edge
from seatrial.checkers.txn.ops import READ, Find, Identity, Transaction, Transactions, identity, value_of, written
from seatrial.history import Json

NOBODY: Final = -1
UNORDERED: Final = 1 << 60  # the rank of a write whose place in the version order no read reveals


class Read(NamedTuple):
    """A read of another transaction's write, or of the initial version if `writer` is NOBODY."""

    key: Identity
    writer: int
    is_overwritten: bool = False  # it is the reader's last read of the key before its first write of it


class Footprint(NamedTuple):
    """The reads and writes of a committed transaction.

    `reads` is in program order. `writes` maps each written key to the position of the write in that key's version
    order, or to UNORDERED if the position is unknown.
    """

    reads: list[Read]
    writes: dict[Identity, int]


@dataclass(slots=True)
class KeyWrites:
    """The state of one key. Transactions are identified by number."""

    key: Json
    writers: dict[Identity, int] = field(default_factory=dict)
    aborted: dict[Identity, Transaction] = field(default_factory=dict)
    followed: set[Identity] = field(default_factory=set)  # values after which their transaction wrote the key again


T = TypeVar("T", bound=KeyWrites)


class TransactionObjects(ABC, Generic[T]):
    """The base class for analyzing the lists or registers that a history's transactions access.

    Anomalies that can be found without a cycle search are passed to the callback `find`. `undecided` lists the reasons
    why the check is incomplete, and `reads` counts the reads.
    """

    operations: ClassVar[frozenset[str]]

    def __init__(self, history: Transactions, find: Find, make: Callable[[Json], T]) -> None:
        self.undecided: list[str] = []
        self.reads = 0
        self._tell = find
        self._make = make
        self._all = history.possible
        self._objects: dict[Identity, T] = {}
        self._happened = bytearray([one.end is not None for one in self._all])
        for aborted in history.aborted:
            for key, value in written(aborted):
                self._object(key).aborted[identity(value)] = aborted
        for number, one in enumerate(self._all):
            self._enter(number, one)
        for name in [name for name, here in self._objects.items() if not self._has_unique_values(here)]:
            del self._objects[name]
        for here in self._objects.values():
            self._check_key(here)

    def _object(self, key: Json) -> T:
        name = identity(key)
        found = self._objects.get(name)
        if found is None:
            found = self._objects[name] = self._make(key)
        return found

    def _find(self, name: str, message: str, here: T, *involved: Transaction) -> None:
        self._tell(name, message, involved, here.key)

    def witnesses(self, edge: Edge) -> Collection[int]:
        """Return the transactions, other than its source and target, that are needed to explain an edge."""
        return ()

    def footprint(self, number: int) -> Footprint | None:
        """Return the reads and writes of transaction `number`, or None if it is not known to have committed."""
        if not self._happened[number]:
            return None
        one = self._all[number]
        reads: list[Read] = []
        writes: dict[Identity, int] = {}
        latest: dict[Identity, int] = {}  # by key, the place in `reads` of the last read
        for part in one.operations:
            key = identity(part[1])
            here = self._objects.get(key)
            if here is None:
                continue
            if part[0] != READ:
                if key not in writes and (rank := self._rank(here, value_of(part))) is not None:
                    writes[key] = rank
                    if key in latest:
                        reads[latest[key]] = reads[latest[key]]._replace(is_overwritten=True)
            elif one.is_ok and (writer := self._source(here, value_of(part))) is not None and writer != number:
                latest[key] = len(reads)
                reads.append(Read(key, writer))
        return Footprint(reads, writes)

    @abstractmethod
    def connect(self, graph: Dependencies, *, has_real_time: bool) -> None:
        """Add the dependency edges to the graph."""

    @abstractmethod
    def why(self, edge: Edge, source: str, target: str) -> str:
        """Return the reason for an edge. `source` and `target` name its transactions, such as "T1" and "T2"."""

    @abstractmethod
    def find_fractured_reads(self, suspects: Collection[int], find: Find) -> None:
        """Report the `suspects`, which lie on cycles, that saw only a part of another transaction's writes."""

    @abstractmethod
    def to_search(self, suspects: Collection[int]) -> tuple[Collection[str], Collection[int]]:
        """Return the isolation levels that the dependency graph cannot decide, and the transactions to search."""

    @abstractmethod
    def _rank(self, here: T, value: Json) -> int | None:
        """Return the position of the write of `value` in the key's version order.

        The result is UNORDERED if the position is unknown, and None if the reads of the key contradict each other.
        """

    @abstractmethod
    def _source(self, here: T, read: Json) -> int | None:
        """Return the number of the transaction that wrote the version that a read returned.

        The result is NOBODY for the initial version, and None if the writer cannot be determined.
        """

    @abstractmethod
    def _enter(self, number: int, one: Transaction) -> None:
        """Record a transaction's reads and writes, and check its internal consistency."""

    @abstractmethod
    def _has_unique_values(self, here: T) -> bool:
        """Return whether every value was written to this key only once, so that it identifies its writer."""

    @abstractmethod
    def _check_key(self, here: T) -> None:
        """Infer the order of the writes to one key, and report the reads that are wrong under every order."""
