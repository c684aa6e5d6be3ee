"""The simulated world: an event queue in virtual time, and a separate RNG stream for each entity.

Invariant: time advances only from event to event, and events with equal times run in the order scheduled. Every random
choice comes from the stream of the entity that it affects (`link 1-2`, `disk 3`, `client 4`), so removing one fault,
message or operation does not change the random numbers of anything else.
"""

from __future__ import annotations

from collections.abc import Callable
from heapq import heapify, heappop, heappush
from typing import Any, Final

from seatrial.env import Rng

EVENTS_MAX: Final = 20_000_000
_BETWEEN_LOOKS: Final = 1_000  # events between checks of the event limit


class EventStorm(Exception):
    """A run exceeded its event limit, as in a message storm or a timer loop. This is a liveness failure."""


class World:
    """A virtual clock, in microseconds since the run began, and a queue of future events.

    Args:
        seed: Determines all RNG streams.
        events_max: The number of events after which `run` raises EventStorm.

    Attributes:
        now_us: The time of the current event.
        events: The number of events run so far.
        queue: The future events, as a heap of (time, sequence number, callback, argument). Use `at` to add one. Only
            the code that runs for every message pushes to the heap directly, for speed.
        sequence: The last sequence number used. It orders events that have the same time.
        shared_chance: The saved state of the `random` module's global generator while the world is not running.
    """

    __slots__ = ("_streams", "events", "events_max", "halted", "now_us", "queue", "seed", "sequence", "shared_chance")

    def __init__(self, seed: int, *, events_max: int = EVENTS_MAX) -> None:
        self.seed = seed
        self.now_us = 0
        self.events = 0
        self.events_max = events_max
        self.halted = False
        self.queue: list[tuple[int, int, Callable[[Any], None], Any]] = []
        self.sequence = 0
        self.shared_chance: Any = None
        self._streams: dict[str, Rng] = {}

    def stream(self, name: str) -> Rng:
        """Return the RNG stream for `name`. It is created once and depends only on (seed, name).

        Args:
            name: The stream's purpose.
        """
        stream = self._streams.get(name)
        if stream is None:
            stream = self._streams[name] = Rng(self.seed).child(name)
        return stream

    def at(self, time_us: int, callback: Callable[[Any], None], argument: Any = None) -> None:
        """Schedule `callback(argument)` at `time_us`, or as soon as possible if that time has passed.

        Args:
            time_us: The virtual time in microseconds.
            callback: The function to call.
            argument: Its only argument.
        """
        self.sequence += 1
        now = self.now_us
        heappush(self.queue, (time_us if time_us > now else now, self.sequence, callback, argument))

    def after(self, delay_us: int, callback: Callable[[Any], None], argument: Any = None) -> None:
        """Schedule `callback(argument)` to run `delay_us` microseconds from now.

        Args:
            delay_us: The delay in microseconds.
            callback: The function to call.
            argument: Its only argument.
        """
        self.sequence += 1
        heappush(self.queue, (self.now_us + delay_us, self.sequence, callback, argument))

    def next_us(self) -> int | None:
        """Return the time of the next event, or None if there is none."""
        return self.queue[0][0] if self.queue else None

    def discard(self, unwanted: Callable[[Callable[[Any], None], Any], bool]) -> int:
        """Remove the queued events for which `unwanted(callback, argument)` is true, and return their number."""
        kept = [event for event in self.queue if not unwanted(event[2], event[3])]
        discarded = len(self.queue) - len(kept)
        heapify(kept)
        self.queue[:] = kept
        return discarded

    def halt(self) -> None:
        """Stop `run` after the current event."""
        self.halted = True

    def run(self, until_us: int) -> None:
        """Run all events up to and including `until_us` and advance the clock to that time, unless halted first.

        Args:
            until_us: The virtual time at which to stop.

        Raises:
            EventStorm: The event limit was reached.
            Exception: Any exception from an event, which leaves the world in its state at that moment.
        """
        queue = self.queue
        self.halted = False
        while queue and queue[0][0] <= until_us:
            if self.events >= self.events_max:
                raise EventStorm(
                    f"message storm: the simulation reached its limit of {self.events} events after "
                    f"{self.now_us / 1e6:.3f} s of virtual time, and {len(queue)} more are queued"
                )
            self._run_some(until_us, min(_BETWEEN_LOOKS, self.events_max - self.events))
            if self.halted:
                return
        if until_us > self.now_us:
            self.now_us = until_us

    def _run_some(self, until_us: int, most: int) -> None:
        """Run at most `most` events up to `until_us`, stopping early if halted."""
        queue = self.queue
        left = most
        try:
            while queue:
                time_us, number, callback, argument = heappop(queue)
                if time_us > until_us:
                    heappush(queue, (time_us, number, callback, argument))
                    return
                self.now_us = time_us
                left -= 1
                callback(argument)
                if not left or self.halted:
                    return
        finally:
            self.events += most - left
