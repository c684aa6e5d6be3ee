"""What is done to the packets of a broken link: a rule for each fault, which says when they go on, if they do.

Rule: a rule counts what it did; what it kept is delivered when it ends, as far as its fault keeps anything.
"""

from __future__ import annotations

import struct
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from seatrial.env import Rng

# Of each packet the kernel tells first which checksums are left to hardware, and takes that back with the packet.
HEAD_BYTES: Final = 10
IP: Final = HEAD_BYTES + 14
TCP: Final = 6
FIN, SYN, RST, ACK = 1, 2, 4, 16
HELD_MAX = 8192  # packets of a link; of more, TCP sends the rest again
WAITING_S_MAX = 2.0  # of what a slow link has yet to send: a router's queue is full then
_TCP_HEADER = struct.Struct("!HHIIBBHHH")


class Segment(NamedTuple):
    """What a TCP packet says of its connection."""

    source: bytes
    target: bytes
    sent: int  # by this port
    to: int
    sequence: int
    acknowledged: int
    flags: int
    length: int  # in sequence numbers

    @property
    def connection(self) -> tuple[bytes, int, bytes, int]:
        """The same for both directions."""
        ends = sorted([(self.source, self.sent), (self.target, self.to)])
        return (*ends[0], *ends[1])


def nodes_of(packet: bytes) -> tuple[int, int]:
    """Who sent it to whom: the last byte of a node's address is its number."""
    return packet[IP + 15], packet[IP + 19]


def segment_of(packet: bytes) -> Segment | None:
    """None for what is no TCP."""
    if packet[IP + 9] != TCP:
        return None
    at = IP + (packet[IP] & 15) * 4
    sent, to, sequence, acknowledged, offset, flags, *_ = _TCP_HEADER.unpack_from(packet, at)
    end = IP + int.from_bytes(packet[IP + 2 : IP + 4])
    length = end - at - (offset >> 4) * 4 + bool(flags & SYN) + bool(flags & FIN)
    source, target = packet[IP + 12 : IP + 16], packet[IP + 16 : IP + 20]
    return Segment(source, target, sent, to, sequence, acknowledged, flags, length)


def resets(segment: Segment) -> list[bytes]:
    """Packets that end the connection: one for who sent this, one for who was to get it."""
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
    """Lets everything pass.  A link has one rule for each fault that is about it."""

    def __init__(self, attributes: Mapping[str, float], rng: Rng) -> None:
        self.counted: Counter[str] = Counter()
        self._attributes = attributes
        self._rng = rng

    def times(self, packet: bytes, at: float) -> Sequence[float]:
        """When it goes on, which comes at this time: once, several times or never."""
        return (at,)

    def answers(self, packet: bytes) -> Sequence[bytes]:
        """What is sent because of it, at once, whatever other rules say."""
        return ()

    def end(self) -> tuple[Sequence[bytes], Sequence[bytes]]:
        """What was kept and comes now; what is sent besides, because it was not."""
        return (), ()

    def _count(self, what: str, packet: bytes) -> None:
        self.counted[f"packets_{what}"] += 1
        self.counted[f"bytes_{what}"] += len(packet) - HEAD_BYTES


class Hold(Rule):
    """Keeps everything until the end."""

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
    """Drops everything; in the end the connections that lost something are closed."""

    def __init__(self, attributes: Mapping[str, float], rng: Rng) -> None:
        super().__init__(attributes, rng)
        self._lost: dict[tuple[bytes, int, bytes, int], Segment] = {}

    def times(self, packet: bytes, at: float) -> Sequence[float]:
        self._count("dropped", packet)
        segment = segment_of(packet)
        if segment is not None:
            # The first that was lost is what its receiver still waits for.
            first = self._lost.get(segment.connection, segment)
            self._lost[segment.connection] = first._replace(acknowledged=segment.acknowledged)
        return ()

    def end(self) -> tuple[Sequence[bytes], Sequence[bytes]]:
        return (), [packet for segment in self._lost.values() for packet in resets(segment)]


class Reset(Rule):
    """Ends each connection that sends anything."""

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
    """Lets everything wait, and keeps the order."""

    def __init__(self, attributes: Mapping[str, float], rng: Rng) -> None:
        super().__init__(attributes, rng)
        self._last = 0.0

    def times(self, packet: bytes, at: float) -> Sequence[float]:
        self._count("delayed", packet)
        jitter = self._attributes.get("jitter", 0)
        delay = self._attributes["latency"] + (self._rng.uniform(-jitter, jitter) if jitter else 0)
        self._last = max(self._last, at + max(0.0, delay) / 1000)
        return (self._last,)


class Bandwidth(Rule):
    """Lets so many kilobytes a second pass; what finds the queue full is dropped."""

    def __init__(self, attributes: Mapping[str, float], rng: Rng) -> None:
        super().__init__(attributes, rng)
        self._free_at = 0.0

    def times(self, packet: bytes, at: float) -> Sequence[float]:
        begin = max(self._free_at, at)
        if begin - at > WAITING_S_MAX:
            self._count("dropped", packet)
            return ()
        self._free_at = begin + (len(packet) - HEAD_BYTES) / (self._attributes["rate"] * 1000)
        self._count("delayed", packet)
        return (self._free_at,)


class Loss(Rule):
    """Loses some packets, by chance."""

    def times(self, packet: bytes, at: float) -> Sequence[float]:
        if not self._rng.chance(self._attributes["percent"] / 100):
            return (at,)
        self._count("lost", packet)
        return ()


class Duplicate(Rule):
    """Delivers some packets twice, by chance."""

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
