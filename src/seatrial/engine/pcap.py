"""Writes messages as a pcap file of IPv4 packets, as their senders would capture them.

The engine carries bytes and not packets, so the headers are derived here. Nodes may share their real addresses, so
node N appears as 10.0.0.N and the clients as 10.0.1.1. Ports are the real ones.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from enum import IntFlag
from pathlib import Path
from socket import IPPROTO_TCP, IPPROTO_UDP
from typing import Final

from seatrial.engine.messages import Message, Party

NANOSECOND_MAGIC: Final = 0xA1B23C4D
LINKTYPE_RAW: Final = 101
SEGMENT_BYTES: Final = 65_000
TIME_ZERO_S: Final = 86_400  # The history begins at midnight UTC. Messages of the start-up have earlier times.
LARGEST_WINDOW: Final = bytes([1, 3, 3, 14])  # The TCP options "no operation" and "window scale".


class Flag(IntFlag):
    FIN = 1
    SYN = 2
    RST = 4
    PSH = 8
    ACK = 16


def write_pcap(messages: Iterable[Message], path: Path) -> None:
    streams = _Streams()
    with path.open("wb") as file:
        file.write(struct.pack("<IHHiIII", NANOSECOND_MAGIC, 2, 4, 0, 0, 0xFFFF, LINKTYPE_RAW))
        for message in messages:
            seconds, nanoseconds = divmod(message.sent_ns, 10**9)
            for packet in streams.packets(message):
                file.write(struct.pack("<IIII", TIME_ZERO_S + seconds, nanoseconds, len(packet), len(packet)))
                file.write(packet)


class _Streams:
    """The next sequence number of each direction of each connection."""

    def __init__(self) -> None:
        self._next: dict[tuple[Party, Party], int] = {}

    def packets(self, message: Message) -> Iterator[bytes]:
        source, target, data = message.source, message.target, message.data
        if message.kind == "udp":
            header = struct.pack("!HHHH", source.port, target.port, 8 + len(data), 0)
            yield _ip_packet(source, target, IPPROTO_UDP, header + data)
        elif message.kind == "connect":
            yield self._segment(source, target, Flag.SYN)
            yield self._segment(target, source, Flag.SYN | Flag.ACK)
            yield self._segment(source, target, Flag.ACK)
        elif message.kind == "data":
            for start in range(0, len(data), SEGMENT_BYTES):
                yield self._segment(source, target, Flag.PSH | Flag.ACK, data[start : start + SEGMENT_BYTES])
        else:
            yield self._segment(source, target, Flag.ACK | (Flag.FIN if message.kind == "close" else Flag.RST))

    def _segment(self, source: Party, target: Party, flags: Flag, data: bytes = b"") -> bytes:
        sequence = self._next.get((source, target), 0)
        acknowledged = self._next.get((target, source), 0) if Flag.ACK in flags else 0
        length = 1 if flags & (Flag.SYN | Flag.FIN) else len(data)
        self._next[source, target] = (sequence + length) % 2**32
        options = LARGEST_WINDOW if Flag.SYN in flags else b""
        words = 5 + len(options) // 4
        start = struct.pack("!HHIIBBH", source.port, target.port, sequence, acknowledged, words << 4, flags, 0xFFFF)
        rest = bytes(2) + options + data
        pseudo_header = _address(source) + _address(target) + struct.pack("!HH", IPPROTO_TCP, 4 * words + len(data))
        return _ip_packet(source, target, IPPROTO_TCP, start + _checksum(pseudo_header + start + rest) + rest)


def _ip_packet(source: Party, target: Party, protocol: int, payload: bytes) -> bytes:
    start = struct.pack("!BBHHHBB", 0x45, 0, 20 + len(payload), 0, 0, 64, protocol)
    addresses = _address(source) + _address(target)
    return start + _checksum(start + addresses) + addresses + payload


def _address(party: Party) -> bytes:
    return bytes([10, 0, 0, party.node] if party.node else [10, 0, 1, 1])


def _checksum(data: bytes) -> bytes:
    """Return the checksum of RFC 1071. A one's complement sum of 16-bit words is a remainder modulo 0xFFFF."""
    return (-int.from_bytes(data + bytes(len(data) % 2)) % 0xFFFF).to_bytes(2)
