"""Classifies the operations of any workload as reads or writes, from the history alone."""

from __future__ import annotations

from typing import Final, Literal

from seatrial.history import Json, Op

Access = Literal["read", "write"]

# The prefixes of the operations that a system declares. Their meaning is unknown, so they count as neither.
DECLARED_READ: Final = "ask:"
DECLARED_CHANGE: Final = "do:"
_READS: Final = frozenset(
    {"read", "final-read", "stale-read", "read-offset", "get", "poll", "consume", "scan", "final-scan", "watch"}
    | {"tail", "drain", "dequeue"}
)
_WRITES: Final = frozenset({"write", "cas", "delete", "append", "put", "enqueue", "change", "transform", "transact"})
# These manage consumers or the server's storage. They show neither that data can be read nor that it can be written.
_NEITHER: Final = frozenset(
    {"assign", "late-commit", "offset-commit", "offset-fetch", "rejoin", "compact", "fence", "finish", "count-messages"}
)


def access_of(request: Op) -> Access | None:
    """Return whether an invocation reads or writes, or None if it does neither.

    A transaction is a write if any of its steps is. A user-defined operation is a write if it sends a value.
    """
    if request.f in _READS:
        return "read"
    if request.f in _WRITES:
        return "write"
    if request.f in _NEITHER or request.f.startswith((DECLARED_READ, DECLARED_CHANGE)):
        return None
    if request.f == "txn" and isinstance(request.value, list):
        return "read" if all(map(is_read_step, request.value)) else "write"
    return "read" if request.value is None else "write"


def is_read_name(name: str) -> bool:
    """Return whether every operation with this name only reads."""
    return name in _READS or name.startswith(DECLARED_READ)


def is_particular(request: Op) -> bool:
    """Return whether an operation is particular to its system or workload, and not one of the usual requests."""
    return not any(request.f in names for names in (_READS, _WRITES, _NEITHER))


def is_read_step(step: Json) -> bool:
    """Return whether a step of a transaction, such as ["r", key, value], is a read."""
    return isinstance(step, list | tuple) and len(step) == 3 and step[0] in ("r", "read")
