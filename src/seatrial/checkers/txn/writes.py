"""What is known of the objects of transactions, whatever they are: who wrote each value, and who surely was aborted.

Rule: a value is written to a key once, so that it leads to its transaction; what is said of a key where that is not so
is undecided.  Of what nobody answered, only what was seen is known to have happened.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import ClassVar, Final, Generic, TypeVar

from seatrial.checkers.txn.ops import Find, Identity, Transaction, Transactions, identity, written
from seatrial.history import Json

NOBODY: Final = -1


@dataclass(slots=True)
class Known:
    """Of one key; transactions are numbers."""

    key: Json
    writers: dict[Identity, int] = field(default_factory=dict)
    aborted: dict[Identity, Transaction] = field(default_factory=dict)
    followed: set[Identity] = field(default_factory=set)  # their own transaction wrote once more, behind or over these


T = TypeVar("T", bound=Known)


class TransactionObjects(ABC, Generic[T]):
    """`find` is told what is wrong by itself; `undecided`: why not all can be known; `reads`: how many there were."""

    operations: ClassVar[frozenset[str]]

    def __init__(self, history: Transactions, find: Find, make: Callable[[Json], T]) -> None:
        self.undecided: list[str] = []
        self.reads = 0
        self._tell = find
        self._make = make
        self._all = history.possible
        self._objects: dict[Identity, T] = {}
        self._happened = bytearray(one.is_ok for one in self._all)
        for aborted in history.aborted:
            for key, value in written(aborted):
                self._object(key).aborted[identity(value)] = aborted
        for number, one in enumerate(self._all):
            self._enter(number, one)
        for name in [name for name, here in self._objects.items() if not self._is_told_apart(here)]:
            del self._objects[name]
        for here in self._objects.values():
            self._judge(here)

    def _object(self, key: Json) -> T:
        name = identity(key)
        found = self._objects.get(name)
        if found is None:
            found = self._objects[name] = self._make(key)
        return found

    def _find(self, name: str, message: str, here: T, *involved: Transaction) -> None:
        self._tell(name, message, involved, here.key)

    @abstractmethod
    def _enter(self, number: int, one: Transaction) -> None:
        """Note what it wrote and read, and whether its reads agree with what it did before."""

    @abstractmethod
    def _is_told_apart(self, here: T) -> bool:
        """Whether each value leads to one transaction."""

    @abstractmethod
    def _judge(self, here: T) -> None:
        """Find out who wrote behind whom, and what no order explains."""
