"""Filters a connection whose messages follow each other, as in HTTP/1.1 and most custom protocols.

Invariant: unless the format allows more, the receiver gets a prefix of the bytes that were sent, as TCP guarantees.
A dropped message therefore ends its connection.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from functools import partial
from typing import Protocol

from seatrial.harness.proxy.messages.filters import Fate
from seatrial.harness.proxy.messages.format import Change
from seatrial.harness.proxy.messages.lane import Lane
from seatrial.harness.proxy.messages.reading import Buffer, Channel, Piece, Side


class Splitter(Protocol):
    """The parser of one direction."""

    def pieces(self, data: bytes) -> Iterator[Piece]:
        """Take the next bytes, and yield the pieces that they complete. Raises Unreadable."""


class ByteStreamReader:
    """A `Reader` that forwards the original bytes."""

    def __init__(self, channel: Channel, splitters: Mapping[Side, Splitter], allows: Collection[Change] = ()) -> None:
        self._channel = channel
        self._splitters = splitters
        self._allows = allows
        self._buffers = {side: Buffer() for side in Side}
        self._lanes = {
            side: Lane(channel.timers, may_reorder="reorder" in allows, on_resumed=partial(self._throttle, side))
            for side in Side
        }
        self._cut_off: set[Side] = set()

    def read(self, sender: Side, data: bytes, *, is_forwarded: bool) -> None:
        if sender in self._cut_off:
            return
        buffer, lane = self._buffers[sender], self._lanes[sender]
        buffer.add(data, is_forwarded=is_forwarded)
        for piece in self._splitters[sender].pieces(data):
            fate = Fate()
            if piece.type is not None and not buffer.forwarded:
                fate = self._channel.fate_of(sender, piece.type, may_duplicate="duplicate" in self._allows)
            if not fate.copies and "drop" not in self._allows:
                self._cut_off.add(sender)
                buffer.take(len(buffer.data))
                lane.end(partial(self._channel.disconnect, sender))
                return
            if unsent := buffer.take(piece.size) * fate.copies:
                lane.add(fate, len(unsent), partial(self._channel.forward, sender, unsent))
        self._throttle(sender)

    def end(self, sender: Side, then: Callable[[], None]) -> None:
        self._lanes[sender].end(partial(self._flush, sender))
        self._lanes[sender].end(then)

    def resume(self) -> None:
        for lane in self._lanes.values():
            lane.resume()

    def step_aside(self) -> bool:
        for sender, lane in self._lanes.items():
            lane.release()
            self._flush(sender)
        return True

    def _flush(self, sender: Side) -> None:
        if unsent := self._buffers[sender].flush():
            self._channel.forward(sender, unsent)

    def _throttle(self, sender: Side) -> None:
        self._channel.throttle(sender, is_full=self._lanes[sender].is_full)
