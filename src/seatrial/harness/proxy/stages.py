"""Stages, which implement a toxic on one direction of one connection.

A link is a chain `source -> stage -> ... -> sink`, along which bytes and the end of the stream are pushed. A stage gets
its time from `Timers`, which is the event loop or a virtual clock in tests, and has its own `Rng`.

Invariant: a stage preserves order and loses nothing, unless dropping is its purpose. When its toxic is removed, it
forwards its buffered data at once.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any, Protocol

from seatrial.env import Rng
from seatrial.harness.proxy.toxic import Toxic

# Event loops round timers to a millisecond. Anything due within half of one counts as due, or the loop would spin.
TIMER_SLACK_SECONDS = 0.0005
BUFFERED_BYTES_MAX = 4 * 1024 * 1024


def chunks(data: bytes, size: int) -> Iterator[bytes]:
    """Split `data` into pieces of at most `size` bytes."""
    return (data[start : start + size] for start in range(0, len(data), size))


class End(Enum):
    """The way in which a stream ends. It passes through the toxics like data, after the stream's last byte."""

    FIN = auto()  # the source stops sending; the other direction continues
    RST = auto()  # the source was reset, and the other side will be too
    CLOSE = auto()  # a toxic closes both directions


class Timer(Protocol):
    def cancel(self) -> None: ...


class Timers(Protocol):
    """The part of an event loop that stages use."""

    def time(self) -> float: ...

    def call_at(self, when: float, callback: Callable[..., object], /, *args: Any) -> Timer: ...


class Receiver(Protocol):
    """A receiver of bytes: the next stage or the sink."""

    def receive(self, data: bytes) -> None: ...

    def end(self, how: End) -> None: ...


class Resettable(Protocol):
    def reset(self, cause: str) -> None: ...


class StageHost(Protocol):
    """The part of a link that its stages use."""

    stream: str
    timers: Timers

    @property
    def owner(self) -> Resettable: ...

    @property
    def is_connected(self) -> bool: ...

    def when_connected(self, then: Callable[[], None]) -> None: ...

    def balance(self) -> None: ...


class Stage:
    """A stage that forwards everything. It is the `noop` toxic and the base class of the others.

    All connections that a toxic applies to share its attributes, which can change at any time.
    """

    next: Receiver  # The link sets this before it calls `start`.

    # Above this many buffered bytes, reading from the source pauses and its TCP window fills.
    buffered_max = BUFFERED_BYTES_MAX
    # Whether new connections are kept from reaching the server.
    holds_connects = False

    def __init__(self, toxic: Toxic, host: StageHost, rng: Rng) -> None:
        self.toxic = toxic
        self.host = host
        self.rng = rng
        self.buffered = 0
        self.counters = toxic.counters
        self.started = host.timers.time()
        self._bitten = False
        self.counters.connections_matched += 1

    def start(self) -> None:
        """Called once the stage has been inserted into a connection's pipeline and its successor `next` is set."""

    def receive(self, data: bytes) -> None:
        self.counters.bytes_seen += len(data)
        self.next.receive(data)

    def end(self, how: End) -> None:
        self.next.end(how)

    def updated(self) -> None:
        """Apply the toxic's new attributes to the buffered data."""

    def release(self) -> None:
        """Forward the buffered data, because the toxic no longer applies. `cancel` follows."""

    def cancel(self) -> None:
        """Stop all timers and discard the buffered data."""

    def bite(self, *, connecting: bool = False) -> None:
        """Record that the toxic affected this connection. One that is still `connecting` may never send a byte."""
        if not self._bitten:
            self._bitten = True
            self.counters.connections_affected += 1
            self.counters.connections_held += connecting

    def milliseconds(self, attribute: str) -> float:
        """Return a millisecond attribute in seconds, with negative values as 0."""
        return float(max(0.0, self.toxic.attributes[attribute] / 1000))


@dataclass(slots=True)
class Item:
    """A buffered chunk of data, or the end of the stream. For the end, `data` is None and `how` is the kind of end."""

    arrived: float
    draw: float
    data: bytes | None
    how: End
    due: float = math.inf

    @property
    def size(self) -> int:
        return 0 if self.data is None else len(self.data)


class QueueStage(Stage):
    """A delay line. Pieces leave in order, each at the time that the subclass's `due` returns.

    Any number of pieces can be in flight, so a delay does not limit throughput.
    """

    # Whether a piece that is already due is forwarded without waiting for the next loop iteration.
    passes_directly = True
    counter = "bytes_delayed"

    def __init__(self, toxic: Toxic, host: StageHost, rng: Rng) -> None:
        super().__init__(toxic, host, rng)
        self._items: deque[Item] = deque()
        self._timer: Timer | None = None
        # The time at which the last piece was forwarded.
        self._left = -math.inf

    def due(self, item: Item, previous: float) -> float:
        """Return the time at which to forward `item`. A time in the past means immediately.

        `previous` is the time at which the preceding item is forwarded.
        """
        raise NotImplementedError

    def pieces(self, data: bytes) -> Iterable[bytes]:
        """Split `data` into the pieces that this toxic schedules."""
        return (data,)

    def receive(self, data: bytes) -> None:
        self.counters.bytes_seen += len(data)
        for piece in self.pieces(data):
            self._take(piece, End.FIN)

    def end(self, how: End) -> None:
        self._take(None, how)

    def _take(self, data: bytes | None, how: End) -> None:
        now = self.host.timers.time()
        item = Item(now, self.rng.random(), data, how)
        item.due = self.due(item, self._items[-1].due if self._items else self._left)
        if not self._items and self.passes_directly and item.due <= now + TIMER_SLACK_SECONDS:
            self._left = item.due
            self._push(item)
            return
        self._items.append(item)
        self._keep(item)
        if len(self._items) == 1:
            self._arm()

    def _keep(self, item: Item) -> None:
        self.bite()
        self.buffered += item.size
        self.counters.bytes_kept_now += item.size
        setattr(self.counters, self.counter, getattr(self.counters, self.counter) + item.size)
        if item.data is None:
            self.counters.ends_held += 1

    def _push(self, item: Item) -> None:
        if item.data is None:
            self.next.end(item.how)
        else:
            self.next.receive(item.data)

    def _arm(self) -> None:
        """Set the timer for the first piece, or stop it if there is none."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._items and self._items[0].due < math.inf:
            timers = self.host.timers
            self._timer = timers.call_at(max(self._items[0].due, timers.time()), self._pump)

    def _pump(self) -> None:
        self._timer = None
        latest = self.host.timers.time() + TIMER_SLACK_SECONDS
        while self._items and self._items[0].due <= latest:
            self._pop_and_push()
            if not self.passes_directly:
                break
        self._arm()
        self.host.balance()

    def _pop_and_push(self) -> None:
        item = self._items.popleft()
        self._left = item.due
        self.buffered -= item.size
        self.counters.bytes_kept_now -= item.size
        self._push(item)

    def updated(self) -> None:
        previous = self._left
        for item in self._items:
            previous = item.due = self.due(item, previous)
        self._pump()

    def release(self) -> None:
        while self._items:
            self._pop_and_push()

    def cancel(self) -> None:
        self.counters.bytes_kept_now -= self.buffered
        self.counters.bytes_dropped += self.buffered
        self.buffered = 0
        self._items.clear()
        self._arm()
