"""Wraps uvicorn's protocol to limit the number of HTTP connections and to time out slow clients.

The timeouts are the same as for Kafka clients (see `net.connection_limits`). The size of a request head is also
limited, which uvicorn does not do itself. Exceeding a limit closes only that connection. The size of a body is limited
where it is read (`responses.bounded_bodies`).
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final, Protocol, cast

from seatrial.marks import reached
from seatrial.server.json_logging import Logger
from seatrial.server.net.connection_limits import Clients, ConnectionActivity, ConnectionLimits

HEAD_BYTES_MAX: Final = 64 << 10
BODY_BYTES_MAX: Final = 2 << 20  # twice the largest value
UPGRADE: Final = re.compile(rb"\r\nupgrade:[^\r]*", re.IGNORECASE)
HEAD_TOO_LARGE: Final = (
    b"HTTP/1.1 431 Request Header Fields Too Large\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"
)


def without_upgrade(data: bytes) -> bytes:
    """Remove the Upgrade header from a request.

    Java's client offers HTTP/2 (h2c) on every request. uvicorn's parser treats that as accepted and drops the body.
    """
    head, end, body = data.partition(b"\r\n\r\n")
    return UPGRADE.sub(b"", head) + end + body if b"pgrade" in head else data


class Cycle(Protocol):
    """uvicorn's state of one request and its response."""

    more_body: bool  # whether more of the body is expected
    response_complete: bool


class Inner(Protocol):
    """The part of uvicorn's protocol that is used here, apart from the asyncio callbacks."""

    cycle: Cycle | None  # the last request with a complete head

    def shutdown(self) -> None:
        """Close the connection after any response in progress is sent."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HttpLimits:
    """The HTTP listener's limits. `connections` is the maximum number of open connections, or 0 for no limit."""

    connections: int = 1000
    patience: ConnectionLimits = field(default_factory=lambda: ConnectionLimits(waiting_bytes=64 << 20))


class HttpConnection(asyncio.Protocol):
    """The asyncio protocol for one HTTP connection. It enforces the limits and passes the data on to uvicorn."""

    def __init__(self, connections: HttpConnections, inner: Any) -> None:
        self._connections = connections
        self._inner = inner
        self._transport: asyncio.Transport | None = None
        self._cycle: Cycle | None = None
        self._requests = 0
        # Bytes received for the next request head, or for a body that the application does not read.
        self._outside_bytes = 0
        self._moved = False  # whether data was transferred since the last timeout check
        self._is_refused = False
        self._peer = "unknown"
        self.waiting = ConnectionActivity(connections.now())

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        name = transport.get_extra_info("peername")
        self._peer = f"{name[0]}:{name[1]}" if name else "unknown"
        if not self._connections.admit(self):
            self._is_refused = True
            self._transport.abort()
            return
        self._inner.connection_made(transport)

    def connection_lost(self, error: Exception | None) -> None:
        if self._connections.open.pop(self, self) is None:
            self._inner.connection_lost(error)

    def data_received(self, data: bytes) -> None:
        if self._is_refused:
            return
        self._moved = True
        told = data if self._is_in_body or self._outside_bytes else without_upgrade(data)
        # The data belongs to the previous request's incomplete body, or else to the next request's head.
        before = self._cycle
        of_body = before is not None and before.more_body
        is_read = self._is_in_body
        self._inner.data_received(told)
        cycle = self._inner.cycle
        if cycle is not before:
            self._cycle, self._outside_bytes = cycle, 0
            self._requests += 1
        elif not is_read:
            self._outside_bytes += len(data)
            # If the response was sent before the whole body arrived, the rest is discarded but still limited in size.
            if self._outside_bytes > (BODY_BYTES_MAX if of_body else HEAD_BYTES_MAX):
                reached("an HTTP client sent a head without end")
                self._refuse(
                    f"the request headers exceed {HEAD_BYTES_MAX} bytes, or the body does not end", HEAD_TOO_LARGE
                )

    def eof_received(self) -> bool | None:
        return None if self._is_refused else cast("bool | None", self._inner.eof_received())

    def pause_writing(self) -> None:
        self._inner.pause_writing()

    def resume_writing(self) -> None:
        self._inner.resume_writing()

    def shutdown(self) -> None:
        self._inner.shutdown()

    @property
    def _is_in_body(self) -> bool:
        return self._cycle is not None and self._cycle.more_body and not self._cycle.response_complete

    def check_timeouts(self, now_s: float) -> str | None:
        """Return the reason to close the connection if the client has timed out, or None."""
        assert self._transport is not None
        unsent = self._transport.get_write_buffer_size()
        # While a request is in progress the client is waiting for the server, unless it has unread responses.
        served = self._cycle is not None and not self._cycle.response_complete and not self._cycle.more_body
        self.waiting.update(
            now_s,
            moved=self._moved or (served and not unsent),
            frames=self._requests,
            half_frame=max(1, self._outside_bytes) if self._is_in_body else self._outside_bytes,
            receives=not served,
            unsent=unsent,
        )
        self._moved = False
        reason = self.waiting.why_overdue(now_s, self._connections.limits.patience)
        if reason is not None:
            reached("an HTTP client was waited for long enough")
        return reason

    def give_up(self, reason: str) -> None:
        assert self._transport is not None
        if not self._is_refused:
            self._refuse(reason)
        self.waiting.bytes = 0
        self._transport.abort()

    def _refuse(self, reason: str, answer: bytes = b"") -> None:
        """Close the connection and log `reason`.

        `answer` is a raw HTTP response. It is sent first, unless another response is already in progress.
        """
        assert self._transport is not None
        self._is_refused = True
        self._connections.refused += 1
        self._connections.logger.warning("http_connection_closed", peer=self._peer, reason=reason)
        if answer and (self._cycle is None or self._cycle.response_complete):
            self._transport.write(answer)
        self._transport.close()


class HttpConnections(Clients[HttpConnection]):
    """All HTTP connections of one node. Call `check_timeouts` about once a second."""

    def __init__(self, limits: HttpLimits, logger: Logger, now: Callable[[], float]) -> None:
        super().__init__("http", limits.patience, logger, bound=limits.connections, option="--http-max-connections")
        self.limits = limits
        self.logger = logger
        self.now = now
