"""The arguments of a request handler, and the exception that closes a connection.

Invariant: a handler returns a message or a coroutine that returns one. It accesses nothing but its `Call`.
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
    from seatrial.server.kafka.auth.acls import Access  # both are imported only when needed
    from seatrial.server.kafka.auth.sasl import SaslSession


class CloseConnection(Exception):
    """No valid response is possible. The server closes the connection and logs `reason`."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


@dataclass(slots=True)
class HeldBytes:
    """The bytes of produced records that are queued because their Raft leader has too much uncommitted data.

    All clients of a listener share one instance. `bytes_max` is the limit.
    """

    bytes_max: int = 256 << 20
    bytes: int = 0


@dataclass(slots=True)
class ClientContext:
    """The state of one client connection. The dispatcher updates it as requests arrive.

    Attributes:
        holds: The number of this client's appends that are queued because a Raft leader cannot accept them yet. The
            connection is not read while any are queued.
        on_release: Called when `holds` drops to zero.
        access: The client's permissions. None allows everything.
        sasl: The authentication session. None means that no authentication is required.
        farewell: If not empty, the connection is closed for this reason after the response is sent.
        takes_files: Whether responses may include file regions, which are sent with `sendfile`.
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
        """Return whether `size` more bytes of produced records may be queued for appending.

        The limit applies to all clients of the listener together.
        """
        return self.held.bytes + size <= self.held.bytes_max

    def hold(self, size: int, until: asyncio.Future[None]) -> None:
        """Count a queued append of `size` bytes against this client and its listener.

        The append stops counting when the future `until` resolves.
        """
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
    """One decoded request."""

    backend: Backend
    settings: BrokerSettings
    client: ClientContext
    version: int
    request: Any  # an instance of a class from `codec.message`
    partition_answers: PartitionAnswers


Handler: TypeAlias = Callable[[Call], Any | Coroutine[Any, Any, Any]]
