"""A directed link between two simulated hosts, with its latency and its faults.

    undo = link.impose("delay", 5_000)
    ...
    undo()

Invariant: each link has its own RNG stream and uses the same number of random values for every segment. Neither a fault
nor another link therefore changes the values that it gets. A fault imposed several times lasts until every instance is
undone.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

import msgspec

from seatrial.sim.case import Network
from seatrial.sim.world import World

if TYPE_CHECKING:
    from seatrial.sim.net.tcp import Direction

MILLION: Final = 1_000_000
DELAY_US_MIN: Final = 60  # greater than a host's lookahead
TAIL: Final = (10, 50)  # the range of delay multipliers
RETRANSMIT_US: Final = 200_000  # Linux's shortest retransmission timeout
LOSSES_MAX: Final = 6  # per segment
LOOPBACK: Final = Network(delay_us=(10, 30), tail=0.0, split=0.0)

BLOCKING: Final = ("cut", "clog")
IMPOSABLE: Final = (*BLOCKING, "delay", "loss", "bandwidth", "split")


class Link:
    """The link from one host to another.

    Attributes:
        evidence: How often each fault kind took effect, including the connection faults "reset" and "half-open".
        blocked: Whether nothing can pass.
        pieces: While a "split" fault is active, the most bytes that are delivered at a time. Otherwise 0.
    """

    def __init__(self, world: World, source: str, target: str, settings: Network) -> None:
        self.name = f"{source}>{target}"
        self.settings = LOOPBACK if source == target else settings
        self.evidence: dict[str, int] = {}
        self.segments = 0
        self.bytes = 0
        self.blocked = False
        self.pieces = 0
        self.directions: dict[Direction, None] = {}  # one for each open connection
        self._local = source == target
        self._world = world
        self._random = world.stream(f"link {self.name}").random
        self._imposed: dict[str, list[float]] = {kind: [] for kind in IMPOSABLE}
        self._was_cut = False  # whether the current blockage has included a cut
        self._extra_us = 0
        self._loss = self.settings.loss
        self._bytes_a_second = 0.0
        self._free_us = 0  # when a rate-limited link will have sent its backlog

    def impose(self, kind: str, value: float = 0) -> Callable[[], None]:
        """Inject a fault into this link.

        Args:
            kind: One of the following.
                "cut": Nothing passes, and TCP retransmits some time after the fault ends.
                "clog": Nothing passes, and everything is delivered at once when the fault ends.
                "delay": Each segment takes `value` µs longer.
                "loss": Each segment must be retransmitted with probability `value`.
                "bandwidth": The link carries `value` bytes per second.
                "split": Segments arrive in pieces of at most `value` bytes.
            value: The fault's parameter.

        Returns:
            A function that ends the fault. Calling it more than once is harmless.

        Raises:
            KeyError: The kind is unknown.
        """
        values = self._imposed[kind]
        values.append(value)
        self._settle()
        undone = False

        def undo() -> None:
            nonlocal undone
            if not undone:
                undone = True
                values.remove(value)
                self._settle()

        return undo

    def clear(self) -> None:
        """End all faults on this link."""
        for kind in IMPOSABLE:
            self._imposed[kind] = []
        self._settle()

    def calm(self) -> None:
        """Disable the link's baseline loss and tail latency."""
        self.settings = msgspec.structs.replace(self.settings, loss=0.0, tail=0.0)
        self._settle()

    def is_imposed(self, kind: str) -> bool:
        return bool(self._imposed[kind])

    def bit(self, kind: str, times: int = 1) -> None:
        """Record that a fault of this kind took effect."""
        self.evidence[kind] = self.evidence.get(kind, 0) + times

    def hold(self) -> None:
        """Record that the active cut or clog blocked a segment."""
        for kind in BLOCKING:
            if self._imposed[kind]:
                self.bit(kind)

    def _settle(self) -> None:
        imposed = self._imposed
        self._extra_us = int(sum(imposed["delay"]))
        self._loss = max(self.settings.loss, *imposed["loss"], 0.0)
        self._bytes_a_second = min(imposed["bandwidth"], default=0.0)
        self.pieces = int(min(imposed["split"], default=0))
        was_blocked = self.blocked
        self.blocked = bool(imposed["cut"] or imposed["clog"])
        self._was_cut = self._was_cut or bool(imposed["cut"])
        if was_blocked and not self.blocked:
            burst, self._was_cut = not self._was_cut, False
            for direction in list(self.directions):
                direction.link_opened(burst=burst)

    def least_delay_us(self) -> int:
        """Return the minimum delay of a small segment, without consuming random numbers."""
        return self._at_least(self.settings.delay_us[0]) + self._extra_us

    def transit(self, size: int) -> tuple[int, int]:
        """Return a segment's delay in µs and the offset at which it is split in two, or 0 if it is not."""
        random, settings = self._random, self.settings
        now, tail, lost, split = random(), random(), random(), random()
        delay_us = self._travel_us(now, tail, size)
        if lost < self._loss:
            delay_us += self._sent_again_us(lost)
        if self._bytes_a_second:
            delay_us += self._queued_us(size)
        cut_at = 1 + int(split / settings.split * (size - 1)) if size > 1 and split < settings.split else 0
        return delay_us, cut_at

    def datagram_transit(self, size: int) -> int | None:
        """Return a datagram's delay in µs, or None if it is lost."""
        random = self._random
        now, tail, lost, _ = random(), random(), random(), random()
        if self.blocked:
            self.hold()
            return None
        delay_us = self._travel_us(now, tail, size)
        if lost < self._loss:
            if self._imposed["loss"]:
                self.bit("loss")
            return None
        return delay_us + self._queued_us(size) if self._bytes_a_second else delay_us

    def _travel_us(self, now: float, tail: float, size: int) -> int:
        """Return the delay of a segment of `size` bytes, excluding retransmission and queueing.

        `now` and `tail` are random numbers from 0 to 1. `now` picks a delay from the configured range, and `tail`
        decides whether tail latency multiplies it.
        """
        low, high = self.settings.delay_us
        delay_us = low + int((high - low) * now)
        if tail < self.settings.tail:
            delay_us *= TAIL[0] + int((TAIL[1] - TAIL[0]) * (tail / self.settings.tail))
        if delay_us < DELAY_US_MIN and not self._local:
            delay_us = DELAY_US_MIN
        self.segments += 1
        self.bytes += size
        if self._extra_us:
            delay_us += self._extra_us
            self.bit("delay")
        return delay_us

    def _at_least(self, delay_us: int) -> int:
        return delay_us if self._local or delay_us > DELAY_US_MIN else DELAY_US_MIN

    def _sent_again_us(self, lost: float) -> int:
        """Return the total retransmission delay of a segment that was lost at least once.

        `lost` is the random number from 0 to 1 that caused the loss. It also determines the number of consecutive
        losses, so that n or more losses have probability p^n at loss rate p.
        """
        losses, probability = 1, self._loss * self._loss
        while lost < probability and losses < LOSSES_MAX:
            losses += 1
            probability *= self._loss
        if self._imposed["loss"]:
            self.bit("loss", losses)
        return RETRANSMIT_US * ((1 << losses) - 1)

    def _queued_us(self, size: int) -> int:
        now_us = self._world.now_us
        start_us = max(now_us, self._free_us)
        self._free_us = start_us + int(size * MILLION / self._bytes_a_second)
        if self._free_us - now_us > DELAY_US_MIN:
            self.bit("bandwidth")
        return self._free_us - now_us
