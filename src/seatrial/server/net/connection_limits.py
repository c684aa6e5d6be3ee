"""Decides which client connections to close because they are stalled or hold too much memory.

A connection is stalled if its client does not finish sending a request frame or does not read its responses. Time
during which the client waits for the server does not count. An idle connection is closed after a much longer time
(Kafka's connections.max.idle.ms).

Connections are checked periodically, so there is no overhead per request.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, Generic, Protocol, TypeVar

from seatrial.server.json_logging import Logger

LOOK_S: Final = 1.0


@dataclass(frozen=True, slots=True, kw_only=True)
class ConnectionLimits:
    """Limits on waiting for clients.

    Attributes:
        idle_s: The maximum time without a byte in either direction.
        frame_s: The maximum time from a frame's first byte to its last, while the server is reading.
        waiting_bytes: The maximum size of partial frames and unread responses, over all connections.
    """

    idle_s: float = 600.0
    frame_s: float = 60.0
    waiting_bytes: int = 512 << 20


class ConnectionActivity:
    """A connection's state between two checks. Times are in seconds on the loop's clock."""

    __slots__ = ("_begun_s", "_frames", "bytes", "moved_s")

    def __init__(self, now_s: float) -> None:
        self.moved_s = now_s  # the last check that saw progress
        self.bytes = 0  # buffered bytes that wait for the client
        self._begun_s: float | None = None  # when the incomplete frame started
        self._frames = 0

    def update(self, now_s: float, *, moved: bool, frames: int, half_frame: int, receives: bool, unsent: int) -> None:
        """Record the connection's activity at a periodic check.

        Args:
            moved: Whether anything was received or queued for sending since the last check.
            frames: The total number of request frames received.
            half_frame: The number of bytes buffered for an incomplete frame.
            receives: False while the server has paused reading.
            unsent: The number of response bytes that the client has not read.
        """
        if moved or unsent + half_frame != self.bytes:
            self.moved_s = now_s
        self.bytes = unsent + half_frame
        if not half_frame or not receives:
            self._begun_s = None
        elif self._begun_s is None or frames != self._frames:
            self._begun_s = now_s
        self._frames = frames

    def why_overdue(self, now_s: float, limits: ConnectionLimits) -> str | None:
        """Return the reason to close the connection if the client has timed out, or None."""
        if self._begun_s is not None and now_s - self._begun_s >= limits.frame_s:
            return f"a frame was still incomplete after {limits.frame_s:g} s"
        if now_s - self.moved_s < limits.idle_s:
            return None
        if self.bytes:
            return f"the client did not read {self.bytes} bytes of responses within {limits.idle_s:g} s"
        return f"the connection was idle for {limits.idle_s:g} s"


class Connection(Protocol):
    """The connection interface that this module uses."""

    waiting: ConnectionActivity

    def check_timeouts(self, now_s: float) -> str | None:
        """Return the reason to close the connection if its client has timed out, or None."""

    def give_up(self, reason: str) -> None:
        """Close the connection immediately and log the reason."""


C = TypeVar("C", bound=Connection)


def select_evictions(connections: Iterable[C], limits: ConnectionLimits) -> list[C]:
    """Return the connections to close so that the buffered bytes fit the limit, longest stalled first."""
    held = [connection for connection in connections if connection.waiting.bytes]
    excess = sum(connection.waiting.bytes for connection in held) - limits.waiting_bytes
    if excess <= 0:
        return []
    chosen = []
    for connection in sorted(held, key=lambda one: (one.waiting.moved_s, -one.waiting.bytes)):
        if excess <= 0:
            break
        excess -= connection.waiting.bytes
        chosen.append(connection)
    return chosen


class Clients(Generic[C]):
    """The connections of one listener, and counters for the metrics.

    Args:
        name: The listener's name in the log.
        bound: The maximum number of connections, or 0 for no limit.
        option: The command-line option that sets `bound`.

    Attributes:
        open: The connections in order of arrival.
        refused: The number of connections closed because of their client's behavior.
        turned_away: The number of connections rejected because of `bound`.
    """

    def __init__(self, name: str, limits: ConnectionLimits, logger: Logger, *, bound: int, option: str) -> None:
        self.open: dict[C, None] = {}
        self.refused = 0
        self.turned_away = 0
        self._name = name
        self._limits = limits
        self._logger = logger
        self._bound = bound
        self._option = option
        self._turned_away_told = 0

    def admit(self, connection: C) -> bool:
        """Add a new connection. Return False if the limit is reached and it must be closed."""
        if 0 < self._bound <= len(self.open):
            self.turned_away += 1
            return False
        self.open[connection] = None
        return True

    def check_timeouts(self, now_s: float) -> None:
        """Close the connections that have timed out, and then as many more as needed to meet the memory limit."""
        overdue = [(one, reason) for one in self.open if (reason := one.check_timeouts(now_s)) is not None]
        for connection, reason in overdue:
            connection.give_up(reason)
        for connection in select_evictions(self.open, self._limits):
            connection.give_up(
                f"the {connection.waiting.bytes} bytes buffered for this client exceed the limit of "
                f"{self._limits.waiting_bytes} bytes for all clients"
            )
        if self.turned_away > self._turned_away_told:
            self._logger.warning(
                f"{self._name}_connections_turned_away",
                count=self.turned_away - self._turned_away_told,
                reason=f"{len(self.open)} connections are already open, and {self._option} is {self._bound}",
            )
            self._turned_away_told = self.turned_away
