"""What a handler is given, and how it says that a peer cannot be answered.

Rule: a handler answers with a message, or with a coroutine that gives one; it touches nothing but its `Call`.
Knows nothing of frames.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, TypeAlias

from seatrial.server.kafka.backend import Backend, BrokerSettings
from seatrial.server.kafka.metadata_cache import PartitionAnswers
from seatrial.server.kafka.produce_ordering import SendOrder

if TYPE_CHECKING:
    from seatrial.server.kafka.auth.acls import Access  # these two only where they are asked for
    from seatrial.server.kafka.auth.sasl import SaslSession


class CloseConnection(Exception):
    """The peer cannot be answered in the protocol: close this connection, and log `reason`."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


@dataclass(slots=True)
class HeldBytes:
    """Records of all clients of a listener that wait for room in their partitions' logs."""

    bytes_max: int = 256 << 20
    bytes: int = 0


@dataclass(slots=True)
class ClientContext:
    """What is known of the client at the other end of one connection; the dispatcher fills in what it learns.

    holds: how many appends of this client wait for room; while any does, nothing more is read from it.
    on_release: called when none does any more.
    access: what it may do; None: everything.  sasl: how it says who it is; None: it need not.
    farewell: why it is hung up on as soon as it has been answered.
    takes_files: parts of its answers may be sent from files.
    """

    peer: str  # address, for the log
    client_id: str | None = None
    software: str = ""  # "name/version" (KIP-511)
    order: SendOrder = field(default_factory=SendOrder)
    holds: int = 0
    on_release: Callable[[], None] = lambda: None
    held: HeldBytes = field(default_factory=HeldBytes)
    access: Access | None = None
    sasl: SaslSession | None = None
    farewell: str = ""
    takes_files: bool = False

    def may_hold(self, size: int) -> bool:
        """Whether so many bytes of records may wait here."""
        return self.held.bytes + size <= self.held.bytes_max

    def hold(self, size: int, until: asyncio.Future[None]) -> None:
        """Records of so many bytes wait for room."""
        self.holds += 1
        self.held.bytes += size

        def released(_: asyncio.Future[None]) -> None:
            self.holds -= 1
            self.held.bytes -= size
            if self.holds == 0:
                self.on_release()

        until.add_done_callback(released)


@dataclass(frozen=True, slots=True)
class Call:
    """One request, decoded."""

    backend: Backend
    settings: BrokerSettings
    client: ClientContext
    version: int
    request: Any  # of the classes of `codec.message`
    partition_answers: PartitionAnswers


Handler: TypeAlias = Callable[[Call], Any | Coroutine[Any, Any, Any]]
