"""The timeouts and size limits of a transport."""

from __future__ import annotations

from dataclasses import dataclass

from seatrial.server.raft.messages import ENTRY_BYTES_MAX


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """The limits of a transport.

    Attributes:
        frame_bytes_max: The largest frame body. A larger frame is never sent, and receiving one closes the connection.
            The default is twice the size limit of a Raft entry, because old logs may contain entries above that limit.
        queue_bytes_max: The queue size per peer. Above it, messages with payloads are dropped. Above twice this size,
            all messages are.
        connections_max: The limit on incoming connections, including those still in the handshake, or 0 for none.
        frame_s_max: The base time allowed for receiving one frame. Each KiB received extends it by one second.
        unread_bytes_max: The limit on buffered responses to a peer that does not read them.
    """

    frame_bytes_max: int = 2 * ENTRY_BYTES_MAX
    queue_bytes_max: int = 16 << 20
    connections_max: int = 1000
    frame_s_max: float = 60.0
    unread_bytes_max: int = 64 << 10
    connect_timeout_s: float = 1.0
    dead_after_s: float = 2.0
    back_off_first_s: float = 0.02
    back_off_max_s: float = 0.5
    back_off_rejected_s: float = 2.0

    @property
    def sign_of_life_us(self) -> float:
        """The keepalive interval of an active connection, which is well below `dead_after_s`."""
        return self.dead_after_s * 1e6 / 4
