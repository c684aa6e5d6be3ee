"""Applies message filters to the UDP datagrams that the packet relay carries. A datagram is one message."""

from __future__ import annotations

import math
import struct
from collections import Counter
from collections.abc import Callable, Collection
from typing import Any, Final, NamedTuple

import msgspec

from seatrial.harness.environments.local.netns.packet_rules import HELD_MAX, IP
from seatrial.harness.proxy.messages.filters import Fate, Filter, FilterRule, Filters, Link
from seatrial.harness.proxy.messages.format import MessageFormat
from seatrial.harness.proxy.messages.reading import Functions, Unreadable

UDP: Final = 17
UDP_HEAD_BYTES: Final = 8
MORE_FRAGMENTS, FRAGMENT_OFFSET = 0x2000, 0x1FFF
INCOMPLETE_MAX: Final = 256
DEFAULT_TYPE: Final = "datagram"


class _Waiting(NamedTuple):
    fate: Fate
    link: Link
    packets: list[bytes]


class DatagramFilters:
    """The filters of one cluster, for the datagrams from or to `ports`. `forward` sends a packet on.

    The format, the rules and the reports are plain data, as in JSON.

    Attributes:
        next_due: The time at which to call `forward_due`.
    """

    def __init__(self, declared: object, ports: Collection[int], forward: Callable[[Link, bytes], None]) -> None:
        self.filters = Filters()
        self.next_due = math.inf
        self._functions = Functions(msgspec.convert(declared, MessageFormat))
        self._ports = frozenset(ports)
        self._forward = forward
        self._fragments: dict[tuple[Link, int], list[bytes]] = {}
        self._waiting: list[_Waiting] = []
        self._waiting_on: Counter[Link] = Counter()

    def attach(self, number: int, rule: object) -> Collection[Link]:
        """Attach a filter, and return its links."""
        attached = self.filters.by_id[number] = Filter(msgspec.convert(rule, FilterRule))
        return attached.rule.links

    def report(self, number: int) -> Any:
        return msgspec.to_builtins(self.filters.by_id[number].report())

    def receive(self, link: Link, packet: bytes, now: float) -> None:
        if packet[IP + 9] != UDP:
            self._forward(link, packet)
            return
        identifier, fragment = struct.unpack_from("!HH", packet, IP + 4)
        key, offset = (link, identifier), 8 * (fragment & FRAGMENT_OFFSET)
        if offset and key not in self._fragments:  # Its datagram began before the filter.
            self._forward(link, packet)
            return
        if offset and offset != sum(len(_payload_of(earlier)) for earlier in self._fragments[key]):
            return  # A packet fault has repeated this fragment, or lost the one before it.
        packets = [*self._fragments.pop(key), packet] if offset else [packet]
        if not fragment & MORE_FRAGMENTS:
            self._filter(_Waiting(self._fate_of(link, packets, now), link, packets), now)
            return
        self._fragments[key] = packets
        if len(self._fragments) > INCOMPLETE_MAX:
            del self._fragments[next(iter(self._fragments))]

    def _fate_of(self, link: Link, packets: list[bytes], now: float) -> Fate:
        datagram = b"".join(map(_payload_of, packets))
        if self._ports.isdisjoint(struct.unpack_from("!HH", datagram)):
            return Fate()
        is_batch = packets[0][1] != 0  # the kind of segmentation offload, in the kernel's header
        try:
            if is_batch:
                raise Unreadable("the sender combines datagrams with UDP_SEGMENT; disable its segmentation offload")
            message_type = self._functions.name(DEFAULT_TYPE, datagram[UDP_HEAD_BYTES:]) or DEFAULT_TYPE
        except Unreadable as error:
            self.filters.note_unreadable([link], str(error))
            return Fate()
        return self.filters.fate_of(link, message_type, now, may_duplicate=True)

    def _filter(self, datagram: _Waiting, now: float) -> None:
        if datagram.fate.due <= now:
            for packet in datagram.packets * datagram.fate.copies:
                self._forward(datagram.link, packet)
        elif self._waiting_on[datagram.link] < HELD_MAX:  # A full queue drops datagrams, as in a router.
            self._waiting.append(datagram)
            self._waiting_on[datagram.link] += 1
            self.next_due = min(self.next_due, datagram.fate.due)

    def forward_due(self, now: float) -> None:
        """Forward the datagrams whose delay or filter has ended."""
        waiting, self._waiting, self.next_due = self._waiting, [], math.inf
        self._waiting_on.clear()
        for datagram in waiting:
            self._filter(datagram, now)


def _payload_of(packet: bytes) -> bytes:
    head_bytes, total_bytes = (packet[IP] & 15) * 4, int.from_bytes(packet[IP + 2 : IP + 4])
    return packet[IP + head_bytes : IP + total_bytes]
