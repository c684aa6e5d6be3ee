"""Finds the commits on a database connection, so that toxics can act on exactly those.

A session sees both directions of a connection before any other toxic does. Each subclass reads one protocol. It handles
the requests in a generator, which yields whenever it has to wait for either side.

Invariant: while nothing watches the commits, or if the connection cannot be read, the bytes pass unchanged.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Generator, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final, Protocol, TypeAlias, TypeVar

from seatrial.harness.proxy.toxic import Toxic

T = TypeVar("T")
Steps: TypeAlias = Generator[None, None, T]

DROP_RESPONSE: Final = "drop_response"
DROP_REQUEST: Final = "drop_request"
DELAY_REQUEST: Final = "delay_request"
REQUEST_ERROR: Final = "request_error"
COMMIT_TOXICS: Final = (DROP_RESPONSE, DROP_REQUEST, DELAY_REQUEST, REQUEST_ERROR)
# The values of the attribute `error`. CONFLICT is a serialization failure where that can occur, and else a deadlock.
SERIALIZATION, DEADLOCK, READ_ONLY, CONFLICT = range(4)
HELD_BYTES_MAX: Final = 1 << 20  # Of a longer response, only the end is withheld.


class Wire(Protocol):
    """The connection on which a session works."""

    def send_to_server(self, data: bytes) -> None: ...
    def send_to_client(self, data: bytes) -> None: ...
    def disconnect_client(self) -> None: ...
    def close(self, cause: str) -> None: ...
    def call_later(self, delay_s: float, function: Callable[[], None]) -> None: ...
    def count_commit(self, name: str) -> None: ...


class Route(Enum):
    """Where the messages of a response go."""

    CLIENT = auto()
    KEPT = auto()  # The session passes them on later, or replaces them.
    HIDDEN = auto()  # The session itself sent the request.


@dataclass(eq=False, kw_only=True)
class Response:
    """The response to one request, as far as it has arrived."""

    route: Route
    messages: list[bytes] = field(default_factory=list)
    size: int = 0
    error: bytes = b""  # the message, if the request failed


class _Severed(Exception):
    """A toxic ends the connection."""


class DatabaseSession(ABC):
    """One connection to a database."""

    def __init__(self, wire: Wire) -> None:
        self.toxics: Sequence[Toxic] = ()
        self.is_watched = False
        self.is_holding = False  # whether messages for the client are withheld until `release`
        self._wire = wire
        self._is_readable = True
        self._is_over = False
        self._is_idle = True  # whether it waits for the client
        self._requests = bytearray()
        self._responses = bytearray()
        self._unsent = b""  # the request that is being examined
        self._to_server = bytearray()
        self._to_client = bytearray()
        self._held = bytearray()
        self._delayed_by: Toxic | None = None
        self._client_ends: list[Callable[[], None]] = []
        self._reported: set[Toxic] = set()
        self._steps = self.serve()

    @abstractmethod
    def size_of(self, data: bytearray, *, is_request: bool) -> int:
        """Return the size of the first message, or any size above `len(data)` if that is still unknown."""

    @abstractmethod
    def serve(self) -> Steps[None]:
        """Handle the client's requests, without end. Raise ValueError if they cannot be read."""

    @abstractmethod
    def on_response(self, message: bytes) -> None:
        """Handle a message from the server. Raise ValueError if it cannot be read."""

    # -- events of the connection

    def configure(self, toxics: Sequence[Toxic], *, counts_commits: bool) -> None:
        self.toxics = [toxic for toxic in toxics if toxic.type_name in COMMIT_TOXICS]
        self.is_watched = counts_commits or bool(self.toxics)
        self._advance()

    def from_client(self, data: bytes) -> None:
        self._requests += data
        self._advance()
        if self._is_readable:
            return
        for toxic in set(self.toxics) - self._reported:
            self._reported.add(toxic)
            toxic.counters.connections_unreadable += 1

    def from_server(self, data: bytes) -> None:
        self._responses += data
        self._advance()

    def client_ended(self, forward_end: Callable[[], None]) -> None:
        """Call `forward_end` once the server has got all that the client sent, as it would have without the proxy."""
        self._client_ends.append(forward_end)
        self._advance()

    def server_ended(self) -> None:
        self._is_readable = False
        self._advance()

    def _advance(self) -> None:
        if self._is_over:
            return
        cause = ""
        try:
            if self._is_readable:
                self._handle_messages()
        except (ValueError, IndexError):  # The message is encrypted or malformed.
            self._is_readable = False
        except _Severed as severed:
            self._is_over = True
            cause = str(severed)
        if not self._is_readable:
            self._pass_everything()
        is_drained = not self._is_readable or self._is_idle
        if self._client_ends and is_drained and not self._is_over:
            self._to_server += _taken(self._requests)
        if self._to_server:
            self._wire.send_to_server(_taken(self._to_server))
        if self._to_client:
            self._wire.send_to_client(_taken(self._to_client))
        if self._is_over:
            self._wire.close(cause)
            return
        while self._client_ends and is_drained:
            self._client_ends.pop(0)()

    def _handle_messages(self) -> None:
        next(self._steps)
        while self._responses:
            size = self.size_of(self._responses, is_request=False)
            if size > len(self._responses):
                return
            self.on_response(bytes(self._responses[:size]))
            del self._responses[:size]
            next(self._steps)

    def _pass_everything(self) -> None:
        for response in self.unfinished():
            if response.route is Route.KEPT:
                self.deliver(response)
        self.emit(_taken(self._responses))
        self.release()
        self.send(self._unsent + _taken(self._requests))

    @abstractmethod
    def unfinished(self) -> Collection[Response]:
        """Return the responses that have not reached the client in full."""

    # -- for the subclasses: messages

    def take_request(self) -> bytes:
        """Return the next message of the client, or nothing if it has not arrived in full."""
        size = self.size_of(self._requests, is_request=True) if self._requests else 1
        self._is_idle = size > len(self._requests)
        if self._is_idle:
            return b""
        self._unsent = bytes(self._requests[:size])
        del self._requests[:size]
        return self._unsent

    def next_request(self) -> Steps[bytes]:
        while not (message := self.take_request()):
            yield
        return message

    def is_next(self, message: bytes) -> bool:
        """Return whether this message is the next one from the client, and has already arrived."""
        return self._requests.startswith(message)

    def send(self, message: bytes) -> None:
        """Send a message to the server."""
        self._unsent = b""
        self._to_server += message

    def emit(self, message: bytes) -> None:
        """Send a message to the client."""
        if self.is_client_disconnected:
            return
        if len(self._held) > HELD_BYTES_MAX:
            self._to_client += _taken(self._held)
        (self._held if self.is_holding else self._to_client).extend(message)

    def release(self) -> None:
        self.is_holding = False
        self._to_client += _taken(self._held)

    def collect(self, response: Response, message: bytes) -> None:
        """Pass on or store a message of a response."""
        if response.route is Route.CLIENT:
            self.emit(message)
            return
        if response.size > HELD_BYTES_MAX:
            self.deliver(response)
        response.messages.append(message)
        response.size += len(message)

    def deliver(self, response: Response) -> None:
        """Send the stored messages of a response to the client."""
        self.emit(b"".join(response.messages))
        response.messages.clear()
        response.size = 0

    # -- for the subclasses: toxics

    @property
    def is_client_disconnected(self) -> bool:
        return self._delayed_by is not None

    def may_hit(self, name: str, *types: str) -> bool:
        """Return whether a toxic of these types still waits for this transaction."""
        return any(toxic.type_name in types and toxic.waits_for(name) for toxic in self.toxics)

    def error_for(self, name: str, possible: Collection[int]) -> int | None:
        """Return the error with which the caller must fail this transaction now, if any."""
        for toxic in self.toxics:
            error = toxic.attributes.get("error")
            if error in possible and self._delayed_by is None and toxic.claims(name):
                return int(toxic.attributes["error"])
        return None

    def before_commit(self, name: str, *, may_delay: bool = True) -> Steps[None]:
        """Lose or delay the request that would commit this transaction, if a toxic is due."""
        if toxic := self._claim(DROP_REQUEST, name):
            yield from self._sever(toxic)
        if may_delay and (toxic := self._claim(DELAY_REQUEST, name)):
            toxic.counters.connections_closed += 1
            self._delayed_by = toxic
            self._held.clear()
            if self._to_client:
                self._wire.send_to_client(_taken(self._to_client))
            self._wire.disconnect_client()
            yield from self._delay(toxic)

    def after_commit(self, name: str, *, is_applied: bool) -> Steps[None]:
        """Count a commit whose response has arrived, and lose that response if a toxic is due."""
        if is_applied:
            self._wire.count_commit(name)
        if self._delayed_by is not None:
            raise _Severed(f"toxic {self._delayed_by.name}")
        if is_applied and (toxic := self._claim(DROP_RESPONSE, name)):
            yield from self._sever(toxic)

    def _claim(self, type_name: str, name: str) -> Toxic | None:
        return next((toxic for toxic in self.toxics if toxic.type_name == type_name and toxic.claims(name)), None)

    def _sever(self, toxic: Toxic) -> Steps[None]:
        toxic.counters.connections_closed += 1
        toxic.counters.bytes_dropped += len(_taken(self._held))
        self._delayed_by = toxic
        self._unsent = b""
        yield from self._delay(toxic)
        raise _Severed(f"toxic {toxic.name}")

    def _delay(self, toxic: Toxic) -> Steps[None]:
        """Wait for the toxic's `delay`, or until it is removed."""
        is_due = toxic.attributes["delay"] <= 0

        def wake() -> None:
            nonlocal is_due
            is_due = True
            self._advance()

        if not is_due:
            self._wire.call_later(toxic.attributes["delay"] / 1000, wake)
        while not is_due and toxic in self.toxics:
            yield


def _taken(buffer: bytearray) -> bytes:
    """Empty the buffer, and return its content."""
    data = bytes(buffer)
    buffer.clear()
    return data
