"""Generic rules that drop, delay, hold, duplicate, reorder or observe messages.

A rule is any callable that takes a message and the time and returns a verdict. The filter that attaches it selects the
messages by type, link, side and group (see `scope`). The behaviours follow TiKV's `test_raftstore` filters.

Invariant: a rule uses only the RNG stream that it was given, and withholds a message only by returning HOLD.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Protocol

from seatrial.env import Rng
from seatrial.server.raft.ids import NodeId
from seatrial.server.raft.messages import Message
from seatrial.server.transport.filters.actions import DROP, HOLD, PASS, Copy, Delay, Replace, Verdict

Watcher = Callable[[Message], None]


class Rule(Protocol):
    """A callable that decides what happens to a message before it is delivered.

    A rule may also define `after(message)`, which is called after a message that it saw is delivered, and `emptied()`,
    which is called when its held messages are released externally.
    """

    def __call__(self, message: Message, now_us: int) -> Verdict: ...


class PassAll:
    """Passes every message. It serves as the control for any other rule."""

    def __call__(self, message: Message, now_us: int) -> Verdict:
        return PASS


class Drop:
    """Passes the first `allow` messages and then drops the next `count`, or all the rest if `count` is None.

    While the attribute `enabled` is false, all messages pass. If `keep` is true, dropped messages are collected in
    `kept`. The callback `dropped` is called with each dropped message.
    """

    def __init__(
        self, *, allow: int = 0, count: int | None = None, keep: bool = False, dropped: Watcher | None = None
    ) -> None:
        self.allow, self.count, self.keep = allow, count, keep
        self.enabled = True
        self.kept: list[Message] = []
        self._dropped = dropped

    def __call__(self, message: Message, now_us: int) -> Verdict:
        if not self.enabled:
            return PASS
        if self.allow > 0:
            self.allow -= 1
            return PASS
        if self.count is not None:
            if self.count <= 0:
                return PASS
            self.count -= 1
        if self.keep:
            self.kept.append(message)
        if self._dropped is not None:
            self._dropped(message)
        return DROP


class DropRandomly:
    """Drops each message with this probability."""

    def __init__(self, probability: float, rng: Rng) -> None:
        self._probability, self._rng = probability, rng

    def __call__(self, message: Message, now_us: int) -> Verdict:
        return DROP if self._rng.random() < self._probability else PASS


class DropIf:
    """Drops the messages that satisfy the predicate."""

    def __init__(self, predicate: Callable[[Message], bool]) -> None:
        self._predicate = predicate

    def __call__(self, message: Message, now_us: int) -> Verdict:
        return DROP if self._predicate(message) else PASS


class DropTo:
    """Drops the messages addressed to the given nodes."""

    def __init__(self, nodes: Collection[NodeId]) -> None:
        self._nodes = frozenset(nodes)

    def __call__(self, message: Message, now_us: int) -> Verdict:
        return DROP if message.to in self._nodes else PASS


class DelayEach:
    """Delays every message by the same time, which preserves their order."""

    def __init__(self, delay_us: int) -> None:
        self._verdict = Delay(delay_us)

    def __call__(self, message: Message, now_us: int) -> Verdict:
        return self._verdict


class ReorderEach:
    """Delays each message by a random time up to `delay_us_max`, which reorders them."""

    def __init__(self, delay_us_max: int, rng: Rng) -> None:
        self._most, self._rng = delay_us_max, rng

    def __call__(self, message: Message, now_us: int) -> Verdict:
        return Delay(int(self._rng.random() * self._most))


class HoldAll:
    """Holds all messages until one satisfies `until`, then delivers the held ones followed by that message.

    Without `until`, messages are held until the filter is released or removed, and then arrive in a burst.
    """

    def __init__(self, until: Callable[[Message], bool] | None = None) -> None:
        self._until = until
        self._held: list[Message] = []

    def __call__(self, message: Message, now_us: int) -> Verdict:
        if self._until is None:
            return HOLD
        if self._until(message):
            released, self._held = self._held, []
            return Replace((*released, message)) if released else PASS
        self._held.append(message)
        return HOLD

    def emptied(self) -> None:
        self._held.clear()


class Leading:
    """Holds the messages that satisfy the predicate `first` until one that satisfies the predicate `then` arrives.

    The oldest held message is then delivered, followed by the new message and the remaining held messages. All later
    messages pass.
    """

    def __init__(self, first: Callable[[Message], bool], then: Callable[[Message], bool]) -> None:
        self._first, self._then = first, then
        self._held: list[Message] = []
        self._over = False

    def __call__(self, message: Message, now_us: int) -> Verdict:
        if self._over:
            return PASS
        if self._then(message):
            self._over = bool(self._held)
            released, self._held = self._held, []
            return Replace((*released[:1], message, *released[1:])) if released else PASS
        if self._first(message):
            self._held.append(message)
            return HOLD
        return PASS

    def emptied(self) -> None:
        self._held.clear()


class RandomLatency:
    """Delays, reorders and loses messages at random.

    Each message is held with the given probability. Whenever a new message arrives, each held message stays held with
    the same probability. Of the rest, one in ten is lost, and the others are delivered in random order.
    """

    LOST = 0.1

    def __init__(self, probability: float, rng: Rng) -> None:
        self._probability, self._rng = probability, rng
        self._held: list[Message] = []

    def __call__(self, message: Message, now_us: int) -> Verdict:
        rng, probability = self._rng, self._probability
        waiting, going, lost = [], [], []
        for held in self._held:
            if rng.random() < probability:
                waiting.append(held)
            elif rng.random() < self.LOST:
                lost.append(held)
            else:
                going.append(held)
        self._held = waiting
        if rng.random() < probability:
            self._held.append(message)
            return Verdict(HOLD.kind, 0, going, lost) if going or lost else HOLD
        if not going and not lost:
            return PASS
        going.append(message)
        rng.shuffle(going)
        return Replace(going, lost)

    def emptied(self) -> None:
        self._held.clear()


class Duplicate:
    """Duplicates each message with the given probability."""

    def __init__(self, probability: float, rng: Rng) -> None:
        self._probability, self._rng = probability, rng

    def __call__(self, message: Message, now_us: int) -> Verdict:
        return Copy((message,)) if self._rng.random() < self._probability else PASS


class ReplayOld:
    """With the given probability, follows a message with a random one from a sample of earlier messages.

    A network may redeliver any message at any time, and Raft must tolerate that.
    """

    REMEMBERED = 64

    def __init__(self, probability: float, rng: Rng) -> None:
        self._probability, self._rng = probability, rng
        self._seen: list[Message] = []

    def __call__(self, message: Message, now_us: int) -> Verdict:
        seen = self._seen
        if len(seen) < self.REMEMBERED:
            seen.append(message)
        else:
            seen[int(self._rng.random() * self.REMEMBERED)] = message
        if self._rng.random() < self._probability:
            return Copy((seen[int(self._rng.random() * len(seen))],))
        return PASS


class Capture:
    """Passes every message and records the first `count` of them (all if None) in `captured`."""

    def __init__(self, count: int | None = None, watcher: Watcher | None = None) -> None:
        self._count, self._watcher = count, watcher
        self.captured: list[Message] = []

    def __call__(self, message: Message, now_us: int) -> Verdict:
        if self._count is None or len(self.captured) < self._count:
            self.captured.append(message)
            if self._watcher is not None:
                self._watcher(message)
        return PASS


class Notify:
    """Passes every message, and calls the function `watcher` with it after it has been delivered."""

    def __init__(self, watcher: Watcher) -> None:
        self._watcher = watcher

    def __call__(self, message: Message, now_us: int) -> Verdict:
        return PASS

    def after(self, message: Message) -> None:
        self._watcher(message)
