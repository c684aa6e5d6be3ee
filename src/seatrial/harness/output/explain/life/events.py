"""The events of a traced replay, and the writes that are looked for in their bytes."""

from __future__ import annotations

from dataclasses import KW_ONLY, dataclass
from enum import IntEnum
from typing import Final, NamedTuple

from seatrial.harness.output.report.life import Rule

CLIENT: Final = 0
UNKNOWN_PEER: Final = -1  # The engine names the other end of TCP connections only.
ALL_FILES: Final = 0


class Kind(IntEnum):
    """The kinds of event, as `engine/native/inspection/flow.c` numbers them."""

    SEND = 0
    RECEIVE = 1
    WRITE = 2
    SYNC = 3
    TRUNCATE = 4
    DELETE = 5  # A file has lost its last name.
    RENAME = 6
    UNDO_RENAME = 7  # by a power failure
    MAP = 8  # A file is mapped for writing. The data is its beginning.
    START = 9
    COMPOSE = 10  # A thread has written to the watched buffer.
    OVERFLOW = 11  # The trace is too large, and ends here.


@dataclass(slots=True, eq=False)
class Event:
    """One thing that happened on a node.

    Attributes:
        process: The node's process that transferred or changed something. It is 0 if a fault made the change.
        channel: The number of the socket or the file.
        peer: The node at the other end of the socket, `CLIENT` or `UNKNOWN_PEER`.
        position: The offset of a write, the size after a truncation, or the address of the data that was sent.
        synced_up_to_ns: For a sync, the time of the last write that it covers. A write that needs no sync has it too.
        name: The name of the file, without its directory.
        stack: The frames of the thread in the engine's notation, if they were requested.
    """

    kind: Kind
    time_ns: int
    node: int
    _: KW_ONLY
    process: int = 0
    channel: int = 0
    peer: int = CLIENT
    position: int = 0
    synced_up_to_ns: int | None = None
    name: str = ""
    stack: str = ""
    data: bytes = b""


class Write(NamedTuple):
    """A number that a client sent for a key. A compare-and-set also has an `expected` one."""

    key: str
    value: int
    sent_ns: int
    expected: int | None = None

    def describe(self) -> str:
        return f"{self.key} = {self.value}"


class Observation(NamedTuple):
    """A fact as a rule finds it, with the event at which the node acted."""

    rule: Rule
    node: int
    time_ns: int
    text: str
    event: Event | None = None
    is_breach: bool = True
    onset_ns: int | None = None  # the time of the request or the restart that led to the event, if the rule knows it


class CannotFollow(Exception):
    """The reason why a value cannot be followed."""
