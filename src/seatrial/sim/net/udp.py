"""asyncio datagram endpoints over simulated UDP.

A datagram arrives whole or not at all, and may be late or out of order. It is dropped by link loss, by a cut or clogged
link, and by a full receive buffer, which has Linux's default size. Nothing is retransmitted. If the port has no
listener, a connected sender gets `ConnectionRefusedError` over the return link, as with ICMP, and other senders get
nothing. Broadcast and multicast raise SimEscape.
"""

from __future__ import annotations

import asyncio
import errno
import socket
from collections import deque
from typing import TYPE_CHECKING, Any, Final

from seatrial.sim.net.tcp import Address
from seatrial.sim.net.transports import SimSocket
from seatrial.sim.sandbox import escape

if TYPE_CHECKING:
    from seatrial.sim.hosts import SimHost
    from seatrial.sim.loop import SimLoop
    from seatrial.sim.net.stack import Stack

DATAGRAM_BYTES_MAX: Final = 65_507
RECEIVE_BYTES_MAX: Final = 212_992  # Linux's net.core.rmem_default


class SimDatagramSocket(SimSocket):
    """The result of `get_extra_info("socket")` for a datagram endpoint."""

    type = socket.SOCK_DGRAM
    proto = socket.IPPROTO_UDP


class SimDatagramTransport(asyncio.DatagramTransport):
    """One bound port. If it is connected, `peer` is the only address that it sends to and receives from."""

    def __init__(
        self,
        stack: Stack,
        loop: SimLoop,
        protocol: asyncio.DatagramProtocol,
        own: Address,
        peer: Address | None,
        *,
        only_local: bool,
    ) -> None:
        super().__init__({"socket": SimDatagramSocket(own, peer), "sockname": own, "peername": peer})
        self.port, self.only_local = own[1], only_local
        self._stack, self._loop, self._protocol, self._peer = stack, loop, protocol, peer
        self._arrived: deque[tuple[bytes, Address]] = deque()
        self._arrived_bytes = 0
        self._closing = False

    # Called by programs

    def sendto(self, data: bytes | bytearray | memoryview, addr: Any = None) -> None:
        if not isinstance(data, bytes | bytearray | memoryview):
            raise TypeError(f"data argument must be a bytes-like object, not {type(data).__name__!r}")
        if self._peer is not None and addr not in (None, self._peer):
            raise ValueError(f"Invalid address: must be None or {self._peer}")
        to = self._peer or addr
        if to is None:
            raise ValueError("give the address to send to, or a remote_addr to create_datagram_endpoint")
        if self._closing:
            return
        if len(data) > DATAGRAM_BYTES_MAX:
            self._loop.call_soon(self._protocol.error_received, OSError(errno.EMSGSIZE, "Message too long"))
            return
        self._stack.send_datagram(self, bytes(data), (str(to[0]), int(to[1])))

    def is_closing(self) -> bool:
        return self._closing

    def close(self) -> None:
        if not self._closing:
            self._closing = True
            self._stack.unbind(self)
            self._loop.call_soon(self._protocol.connection_lost, None)

    def abort(self) -> None:
        self.close()

    def get_write_buffer_size(self) -> int:
        return 0

    def get_protocol(self) -> asyncio.BaseProtocol:
        return self._protocol

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        assert isinstance(protocol, asyncio.DatagramProtocol)
        self._protocol = protocol

    # Called by the network

    def hears(self, sender: SimHost, source: Address) -> bool:
        if self.only_local and sender is not self._stack.host:
            return False
        return self._peer is None or self._peer == source

    def arrival(self, data: bytes, source: Address) -> None:
        if self._arrived_bytes + len(data) > RECEIVE_BYTES_MAX:
            return
        self._arrived.append((data, source))
        self._arrived_bytes += len(data)
        self._loop.call_soon(self._read)

    def refused(self) -> None:
        """Report that the destination port has no listener."""
        if not self._closing:
            refused = ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
            self._loop.call_soon(self._protocol.error_received, refused)

    @property
    def is_connected(self) -> bool:
        return self._peer is not None

    def _read(self) -> None:
        data, source = self._arrived.popleft()
        self._arrived_bytes -= len(data)
        if not self._closing:
            self._protocol.datagram_received(data, source)


def refuse_many(name: str) -> None:
    """Raise SimEscape for a broadcast or multicast address."""
    first, _, rest = name.partition(".")
    if name == "255.255.255.255" or (rest and first.isdecimal() and 224 <= int(first) <= 239):
        raise escape(f"broadcast and multicast are not simulated ({name}); send to each host by its name")
