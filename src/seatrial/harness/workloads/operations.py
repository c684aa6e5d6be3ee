"""The declaration of a system's own operations, as methods of a client class."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final, TypeVar

from seatrial.checkers.access import DECLARED_CHANGE, DECLARED_READ
from seatrial.checkers.answers.log import Declaration

Method = TypeVar("Method", bound=Callable[..., Any])
_MARK: Final = "declared_operation"


@dataclass(frozen=True, slots=True, kw_only=True)
class Operation:
    """One declared operation. `operation` describes most of its fields.

    Attributes:
        send: The client's method.
        has_key: False if the request names no key, and so may concern all of them.
    """

    name: str
    send: Callable[..., Any]
    reads: bool = False
    ignore: Sequence[str] = ()
    grows: Sequence[str] = ()
    expires: bool = False
    resets: bool = False
    has_key: bool = True

    @property
    def f(self) -> str:
        """Its name in the history."""
        return f"{DECLARED_READ if self.reads else DECLARED_CHANGE}{self.name}"

    @property
    def declaration(self) -> Declaration:
        """The part of it that a run stores."""
        return Declaration(
            name=self.name,
            reads=bool(self.reads),
            ignore=tuple(self.ignore),
            grows=tuple(self.grows),
            expires=bool(self.expires),
            resets=bool(self.resets),
            has_key=self.has_key,
        )


def operation(
    *,
    reads: bool = False,
    ignore: Sequence[str] = (),
    grows: Sequence[str] = (),
    expires: bool = False,
    resets: bool = False,
) -> Callable[[Method], Method]:
    """Declare a method of a `Client` as one of the system's operations, which the workload `operations` sends.

    The method receives a key such as "n7", and must concern only that key. One that changes state also receives a
    number from 1 to 8, and raises `Failed` if the system rejects it. One that reads returns the node's answer, also if
    that is "not found".

    Args:
        reads: Whether the operation only reads.
        ignore: The paths of the fields of a read's answer that may differ between nodes or over time.
        grows: The paths of its counters, which never fall below a value in an earlier answer, also that of a change.
        expires: Whether the result of a change disappears or changes by itself.
        resets: Whether a change may lower a counter. Old keys also get it.
    """
    for name, paths in (("ignore", ignore), ("grows", grows)):
        if isinstance(paths, str):
            raise TypeError(f"{name} must be a list of paths, such as [{paths!r}]")

    def declare(method: Method) -> Method:
        name = method.__name__.replace("_", "-")
        one = Operation(name=name, send=method, reads=reads, ignore=ignore, grows=grows, expires=expires, resets=resets)
        setattr(method, _MARK, one)
        return method

    return declare


def operations_of(kind: type | None) -> list[Operation]:
    """Return the operations of a client class, in the order of their definition."""
    attributes: dict[str, object] = {}
    for base in reversed(kind.__mro__ if kind else ()):
        attributes |= vars(base)
    found = (getattr(value, _MARK, None) if inspect.isfunction(value) else value for value in attributes.values())
    return list({one.name: one for one in found if isinstance(one, Operation)}.values())
