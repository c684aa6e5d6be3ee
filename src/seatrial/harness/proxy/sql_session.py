"""Finds the requests that commit a write on a database connection, so that toxics can act on exactly those.

A session sees both directions of a connection before any other toxic does. The subclasses read the protocols.

Invariant: without an active toxic, or if the connection cannot be read, the bytes pass unchanged.
"""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from seatrial.harness.proxy.toxic import Toxic

DROP_RESPONSE, DROP_REQUEST, REQUEST_ERROR = "drop_response", "drop_request", "request_error"
SERIALIZATION, DEADLOCK, READ_ONLY = range(3)  # the values of the attribute `error`
HELD_BYTES_MAX: Final = 1 << 20  # Of a longer response, only the end is withheld.

BEGIN, COMMIT, ROLLBACK, WRITE = "begin", "commit", "rollback", "write"
_KINDS: Final = {
    BEGIN: r"begin\b(?!\s+not\b)|start\s+transaction\b",
    COMMIT: r"(?:commit|end)\b",
    ROLLBACK: r"(?:rollback|abort)\b(?!\s+(?:\w+\s+)?to\b)",
    WRITE: r"(?:insert|update|delete|merge|replace|call)\b|copy\s+[^\s(]+\s*(?:\([^)]*\)\s*)?from\b"
    r"|with\b.*[()]\s*(?:insert|update|delete|merge)\b",
}
_KIND: Final = re.compile("|".join(f"(?P<{kind}>{text})" for kind, text in _KINDS.items()).encode(), re.I | re.S)


def kinds_of(sql: bytes, quoted: re.Pattern[bytes]) -> tuple[str, ...]:
    """Return the kinds of the statements that write or delimit a transaction. `quoted` matches strings and comments."""
    matches = (_KIND.match(statement.lstrip()) for statement in quoted.sub(_blank, sql).split(b";"))
    return tuple(match.lastgroup for match in matches if match and match.lastgroup)


def _blank(match: re.Match[bytes]) -> bytes:
    return b" " if match[0][:1] in b"-/#" else b"_"


def _drain(send: Callable[[bytes], None], *buffers: bytearray) -> None:
    if data := b"".join(buffers):
        for buffer in buffers:
            buffer.clear()
        send(data)


@dataclass(slots=True)
class Exchange:
    """A request that awaits its response.

    Attributes:
        commits: Whether the request commits a write.
        error: The error that replaces the server's response, because the request itself was replaced.
    """

    commits: bool = False
    is_explicit: bool = False  # True if it commits with a COMMIT statement.
    error: int | None = None
    hidden: bool = False  # True if the session sent the request, so that the client expects no response.
    prepares: tuple[str, ...] | None = None  # the kinds of the statement that the request prepares


@dataclass(eq=False)
class SqlSession(ABC):
    """One connection to a database. `toxics` holds the toxics that currently apply to it."""

    send_to_server: Callable[[bytes], None]
    send_to_client: Callable[[bytes], None]
    close: Callable[[str], None]

    def __post_init__(self) -> None:
        self.toxics: Sequence[Toxic] = ()
        self.readable = self.autocommit = True
        self.in_transaction = self.has_written = False
        self._requests, self._responses = bytearray(), bytearray()  # the bytes that are not yet handled
        self.to_server, self.to_client, self.held = bytearray(), bytearray(), bytearray()
        self._closed_by = ""
        self._reported: set[Toxic] = set()

    @abstractmethod
    def size_of(self, data: bytearray, *, is_request: bool) -> int:
        """Return the size of the first message, or any size above `len(data)` if that is still unknown."""

    @abstractmethod
    def request(self, message: bytes) -> None:
        """Handle a message from the client, by adding it or its replacement to `to_server`."""

    @abstractmethod
    def response(self, message: bytes) -> None:
        """Handle a message from the server, by adding it or its replacement to `to_client` or `held`."""

    def from_client(self, data: bytes) -> None:
        self._read(data, is_request=True)
        for toxic in () if self.readable else self.toxics:
            if toxic.type_name in (DROP_RESPONSE, DROP_REQUEST, REQUEST_ERROR) and toxic not in self._reported:
                self._reported.add(toxic)
                toxic.counters.connections_unreadable += 1

    def from_server(self, data: bytes) -> None:
        self._read(data, is_request=False)

    def _read(self, data: bytes, *, is_request: bool) -> None:
        if self._closed_by:
            return
        buffer, handle = (self._requests, self.request) if is_request else (self._responses, self.response)
        buffer += data
        try:
            while self.readable and buffer and (size := self.size_of(buffer, is_request=is_request)) <= len(buffer):
                handle(bytes(buffer[:size]))
                del buffer[: None if self._closed_by else size]
        except (ValueError, IndexError):  # The message is encrypted or malformed. It is still in the buffer.
            self.readable = False
        self._flush(all_requests=not self.readable, all_responses=not self.readable)

    def ended(self, *, by_client: bool) -> None:
        """Forward the rest of a direction whose source has closed it."""
        if not self._closed_by:
            self._flush(all_requests=by_client, all_responses=not by_client)

    def _flush(self, *, all_requests: bool, all_responses: bool) -> None:
        _drain(self.send_to_server, self.to_server, *([self._requests] if all_requests else ()))
        _drain(self.send_to_client, self.to_client, *([self.held, self._responses] if all_responses else ()))
        if self._closed_by:
            self.close(self._closed_by)

    def hold(self, message: bytes) -> None:
        """Withhold a part of a commit's response until its outcome is known, if a toxic may drop the response."""
        if len(self.held) > HELD_BYTES_MAX:
            self.release()
        self.held += message
        if self._armed(DROP_RESPONSE) is None:
            self.release()

    def release(self) -> None:
        self.to_client += self.held
        self.held.clear()

    def finish_commit(self, *, applied: bool) -> None:
        """Drop the withheld response and close the connection if the commit was applied. Otherwise release it."""
        if applied and self.held and (toxic := self._armed(DROP_RESPONSE)):
            self._strike(toxic, close=True)
            toxic.counters.bytes_dropped += len(self.held)
        else:
            self.release()

    def intercept(self, kinds: Sequence[str]) -> Exchange | None:
        """Decide the fate of a request with statements of these kinds. Return None if the request is to be lost."""
        exchange, was_open = Exchange(is_explicit=COMMIT in kinds), self.in_transaction
        for kind in kinds:
            if kind == BEGIN:
                self.in_transaction = True
            elif kind != WRITE:
                exchange.commits |= kind == COMMIT and self.has_written
                self.in_transaction = self.has_written = False
            elif self.in_transaction or not self.autocommit:
                self.in_transaction = self.has_written = True
            else:
                exchange.commits = True
        if exchange.commits and (toxic := self._armed(DROP_REQUEST)):
            self._strike(toxic, close=True)
            return None
        if toxic := self._armed(REQUEST_ERROR):
            # A serialization failure can occur as late as the commit. The other errors come from a write.
            error = int(toxic.attributes["error"])
            writes = WRITE in kinds and (len(kinds) == 1 or (exchange.commits and not was_open))
            if exchange.commits if error == SERIALIZATION else writes and error in (DEADLOCK, READ_ONLY):
                self._strike(toxic, close=False)
                return Exchange(error=error)
        return exchange

    def _armed(self, type_name: str) -> Toxic | None:
        named = (toxic for toxic in self.toxics if toxic.type_name == type_name)
        return next((toxic for toxic in named if toxic.strikes < toxic.attributes["count"]), None)

    def _strike(self, toxic: Toxic, *, close: bool) -> None:
        toxic.strikes += 1
        toxic.counters.requests_affected += 1
        if close:
            toxic.counters.connections_closed += 1
            self._closed_by = f"toxic {toxic.name}"
