"""Packet-level faults. Each is a rule that decides when, and whether, a packet of a faulty link is forwarded.

Invariant: a rule counts what it did, and delivers any packets that it holds when it ends.
"""

from __future__ import annotations

import struct
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from seatrial.env import Rng

# The kernel prefixes each packet with a header about checksum offload, and expects it back with the packet.
HEAD_BYTES: Final = 10
IP: Final = HEAD_BYTES + 14
TCP: Final = 6
FIN, SYN, RST, ACK = 1, 2, 4, 16
HELD_MAX = 8192  # The most packets held per link. Further ones are dropped, and TCP retransmits them.
WAITING_S_MAX = 2.0  # maximum backlog of a slow link, like a router's queue
_TCP_HEADER = struct.Struct("!HHIIBBHHH")


class Segment(NamedTuple):
    """The header fields of a TCP packet."""

    source: bytes
    target: bytes
    sent: int  # source port
    to: int
    sequence: int
    acknowledged: int
    flags: int
    length: int  # in sequence numbers

    @property
    def connection(self) -> tuple[bytes, int, bytes, int]:
        """A key that identifies the TCP connection. Packets in both directions have the same key."""
        ends = sorted([(self.source, self.sent), (self.target, self.to)])
        return (*ends[0], *ends[1])


def addresses_of(packet: bytes) -> tuple[bytes, bytes]:
    """Return the IP addresses of the sender and the receiver."""
    return packet[IP + 12 : IP + 16], packet[IP + 16 : IP + 20]


def segment_of(packet: bytes) -> Segment | None:
    """Parse a TCP packet, or return None for another protocol."""
    if packet[IP + 9] != TCP:
        return None
    at = IP + (packet[IP] & 15) * 4
    sent, to, sequence, acknowledged, offset, flags, *_ = _TCP_HEADER.unpack_from(packet, at)
    end = IP + int.from_bytes(packet[IP + 2 : IP + 4])
    length = end - at - (offset >> 4) * 4 + bool(flags & SYN) + bool(flags & FIN)
    source, target = addresses_of(packet)
    return Segment(source, target, sent, to, sequence, acknowledged, flags, length)


def resets(segment: Segment) -> list[bytes]:
    """Return RST packets that end the connection, one for the sender and one for the receiver."""
    if segment.flags & RST:
        return []
    after = segment.sequence + segment.length & 0xFFFFFFFF
    back = segment.acknowledged if segment.flags & ACK else 0
    made = [_reset(segment.target, segment.source, segment.to, segment.sent, back, after)]
    if not segment.flags & SYN:
        forth = _reset(segment.source, segment.target, segment.sent, segment.to, segment.sequence, segment.acknowledged)
        made.append(forth)
    return made


def _reset(source: bytes, target: bytes, sent: int, to: int, sequence: int, acknowledged: int) -> bytes:
    ip = struct.pack("!BBHHHBBH4s4s", 0x45, 0, 40, 0, 0, 64, TCP, 0, source, target)
    ip = ip[:10] + _checksum(ip) + ip[12:]
    tcp = _TCP_HEADER.pack(sent, to, sequence, acknowledged, 5 << 4, RST | ACK, 0, 0, 0)
    tcp = tcp[:16] + _checksum(source + target + struct.pack("!HH", TCP, 20) + tcp) + tcp[18:]
    return bytes(HEAD_BYTES + 12) + b"\x08\x00" + ip + tcp


def _checksum(data: bytes) -> bytes:
    total = sum(struct.unpack(f"!{len(data) // 2}H", data))
    while total >> 16:
        total = (total & 0xFFFF) + (total >> 16)
    return struct.pack("!H", ~total & 0xFFFF)


class Rule:
    """The base rule, which forwards everything. A link has one rule for each fault that affects it."""

    def __init__(self, attributes: Mapping[str, float], rng: Rng) -> None:
        self.counted: Counter[str] = Counter()
        self._attributes = attributes
        self._rng = rng

    def times(self, packet: bytes, at: float) -> Sequence[float]:
        """Return the times at which to forward a packet that arrived at the time `at`.

        An empty result means that the packet is not forwarded, and several times mean that it is duplicated.
        """
        return (at,)

    def answers(self, packet: bytes) -> Sequence[bytes]:
        """Return any replies to this packet, such as TCP resets.

        They are sent at once, and no other rule affects them.
        """
        return ()

    def end(self) -> tuple[Sequence[bytes], Sequence[bytes]]:
        """End the fault, and return two lists of packets to send.

        The first has the packets that the rule held back. The second has new packets, such as resets for the
        connections that lost data.
        """
        return (), ()

    def _count(self, what: str, packet: bytes) -> None:
        self.counted[f"packets_{what}"] += 1
        self.counted[f"bytes_{what}"] += len(packet) - HEAD_BYTES


class Hold(Rule):
    """A rule that holds back all packets, and delivers them when the fault ends."""

    def __init__(self, attributes: Mapping[str, float], rng: Rng) -> None:
        super().__init__(attributes, rng)
        self._kept: list[bytes] = []

    def times(self, packet: bytes, at: float) -> Sequence[float]:
        self._count("held", packet)
        if len(self._kept) < HELD_MAX:
            self._kept.append(packet)
        return ()

    def end(self) -> tuple[Sequence[bytes], Sequence[bytes]]:
        return self._kept, ()


class BlackHole(Rule):
    """A rule that drops all packets. When the fault ends, it resets the connections that lost packets."""

    def __init__(self, attributes: Mapping[str, float], rng: Rng) -> None:
        super().__init__(attributes, rng)
        self._lost: dict[tuple[bytes, int, bytes, int], Segment] = {}

    def times(self, packet: bytes, at: float) -> Sequence[float]:
        self._count("dropped", packet)
        segment = segment_of(packet)
        if segment is not None:
            # The receiver is still waiting for the first lost segment.
            first = self._lost.get(segment.connection, segment)
            self._lost[segment.connection] = first._replace(acknowledged=segment.acknowledged)
        return ()

    def end(self) -> tuple[Sequence[bytes], Sequence[bytes]]:
        return (), [packet for segment in self._lost.values() for packet in resets(segment)]


class Reset(Rule):
    """A rule that resets each connection that sends anything."""

    def __init__(self, attributes: Mapping[str, float], rng: Rng) -> None:
        super().__init__(attributes, rng)
        self._ended: set[tuple[bytes, int, bytes, int]] = set()

    def times(self, packet: bytes, at: float) -> Sequence[float]:
        return ()

    def answers(self, packet: bytes) -> Sequence[bytes]:
        segment = segment_of(packet)
        if segment is None:
            self._count("dropped", packet)
            return ()
        self._ended.add(segment.connection)
        self.counted["connections_reset"] = len(self._ended)
        return resets(segment)


class Latency(Rule):
    """A rule that delays every packet and preserves their order."""

    _last = 0.0

    def times(self, packet: bytes, at: float) -> Sequence[float]:
        self._count("delayed", packet)
        jitter = self._attributes.get("jitter", 0)
        delay = self._attributes["latency"] + (self._rng.uniform(-jitter, jitter) if jitter else 0)
        self._last = max(self._last, at + max(0.0, delay) / 1000)
        return (self._last,)


class Bandwidth(Rule):
    """A rule that limits the rate in kilobytes per second and drops packets when the queue is full."""

    _free_at = 0.0

    def times(self, packet: bytes, at: float) -> Sequence[float]:
        begin = max(self._free_at, at)
        if begin - at > WAITING_S_MAX:
            self._count("dropped", packet)
            return ()
        self._free_at = begin + (len(packet) - HEAD_BYTES) / (self._attributes["rate"] * 1000)
        self._count("delayed", packet)
        return (self._free_at,)


class Loss(Rule):
    """A rule that drops packets at random."""

    def times(self, packet: bytes, at: float) -> Sequence[float]:
        if not self._rng.chance(self._attributes["percent"] / 100):
            return (at,)
        self._count("lost", packet)
        return ()


class Duplicate(Rule):
    """A rule that duplicates packets at random."""

    def times(self, packet: bytes, at: float) -> Sequence[float]:
        if not self._rng.chance(self._attributes["percent"] / 100):
            return (at,)
        self._count("duplicated", packet)
        return (at, at)


RULES: Final[Mapping[str, type[Rule]]] = {
    "hold": Hold,
    "timeout": BlackHole,
    "reset_peer": Reset,
    "latency": Latency,
    "bandwidth": Bandwidth,
    "loss": Loss,
    "duplicate": Duplicate,
}
