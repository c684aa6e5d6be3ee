"""Queue checkers: is every enqueued element dequeued, exactly once and in order where that is guaranteed?

`total-queue` follows Jepsen: no acknowledged element is lost, and no element is dequeued that was not enqueued. It only
counts duplicates. `queue` also requires that each element is dequeued once and atomically, and that an "empty" response
is true. `fifo-queue` also requires order. Apart from sorting, the time is linear in the history's length.

Invariant: INVALID only for histories that no correct queue could produce. A dequeue with an unknown outcome may have
taken one element, and a drain with an unknown outcome any number.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from seatrial.checkers.base import Anomaly, Evidence, Validity, Verdict
from seatrial.checkers.durability import describe_losses
from seatrial.checkers.findings import LISTED_MAX, NEVER, Findings, located
from seatrial.checkers.txn.ops import Identity, identity, shown
from seatrial.history import History, Json, Op, OpType

ENQUEUE: Final = "enqueue"
DEQUEUE: Final = "dequeue"
DRAIN: Final = "drain"
QUEUE_OPERATIONS: Final = frozenset({ENQUEUE, DEQUEUE, DRAIN})


@dataclass(slots=True)
class _Element:
    """A value and the history indexes at which it was enqueued and dequeued."""

    value: Json
    tried: int = 0
    answers: list[int] = field(default_factory=list)  # completions of its acknowledged enqueues
    begin: int = NEVER  # the first enqueue that may have taken effect
    refused: int | None = None  # the completion of an enqueue that definitely failed
    taken: list[tuple[int, int]] = field(default_factory=list)  # begin and end

    @property
    def acknowledged(self) -> int:
        return len(self.answers)

    @property
    def end(self) -> int:
        """The history index at which an enqueue of this element was first acknowledged, or NEVER."""
        return min(self.answers, default=NEVER)

    @property
    def out(self) -> tuple[int, int]:
        return self.taken[0] if self.taken else (NEVER, NEVER)


@dataclass(slots=True)
class _Contents:
    """All operations on one queue."""

    key: str | None
    elements: dict[Identity, _Element] = field(default_factory=dict)
    empty: list[tuple[int, int]] = field(default_factory=list)  # dequeues that returned "empty"
    drained: int = -1  # the invocation of the last successful drain
    unanswered: list[int] = field(default_factory=list)  # dequeues that may have taken an element
    cut_off: list[int] = field(default_factory=list)  # drains that may have taken any number

    def element(self, value: Json) -> _Element:
        return self.elements.setdefault(identity(value), _Element(value))


@dataclass(frozen=True, slots=True, kw_only=True)
class Queue:
    """A queue checker. `once` requires that each element is dequeued once and atomically. `ordered` requires FIFO."""

    name: str = "total-queue"
    once: bool = False
    ordered: bool = False

    def check(self, evidence: Evidence) -> Verdict:
        try:
            queues = _queues(evidence.history)
        except ValueError as error:
            return Verdict(checker=self.name, validity=Validity.UNKNOWN, reason=str(error))
        found = Findings(self.name, by_key=True)
        for queue in queues.values():
            judged = _Judged(queue, evidence.history)
            rules = [judged.unexpected, judged.lost]
            rules += [judged.duplicated, judged.not_empty] if self.once else []
            rules += [judged.out_of_order] if self.ordered else []
            for anomaly in (one for rule in rules for one in rule()):
                found.extend([anomaly])
                found.counts[anomaly.name] += anomaly.detail.get("lost", 1) - 1  # one anomaly covers all lost elements
            found.undecided += judged.undecided(once=self.once)
        elements = [element for queue in queues.values() for element in queue.elements.values()]
        seen_empty = any(queue.drained >= 0 or (self.once and queue.empty) for queue in queues.values())
        if not seen_empty and not any(element.taken for element in elements):
            found.undecided.append("nothing to check: no element was dequeued")
        stats: dict[str, Json] = {
            "enqueued": sum(element.acknowledged for element in elements),
            "taken": sum(len(element.taken) for element in elements),
            "recovered": sum(bool(element.taken) and not element.acknowledged for element in elements),
            "duplicated": sum(len(element.taken) > element.tried > 0 for element in elements),
            "unanswered_dequeues": sum(len(queue.unanswered) for queue in queues.values()),
        }
        return found.verdict(stats)


def _queues(history: History) -> dict[str | None, _Contents]:
    """Group the operations by key. Raises ValueError for a response of the wrong shape."""
    queues: dict[str | None, _Contents] = {}
    for begun, ended in history.pairs():
        if begun.f not in QUEUE_OPERATIONS:
            continue
        queue = queues.setdefault(begun.key, _Contents(begun.key))
        outcome = None if ended is None else ended.type
        if begun.f == ENQUEUE:
            _put(queue.element(begun.value), begun, ended)
        elif ended is None or outcome is OpType.INFO:
            (queue.unanswered if begun.f == DEQUEUE else queue.cut_off).append(begun.index)
        elif outcome is OpType.OK:
            if begun.f == DRAIN and ended.value is not None and type(ended.value) is not list:
                raise ValueError(f"{ended.place}: a drain must return a list, not {shown(ended.value)[:80]}")
            values = (ended.value or []) if begun.f == DRAIN else [] if ended.value is None else [ended.value]
            for value in values:
                queue.element(value).taken.append((begun.index, ended.index))
            if begun.f == DRAIN:
                queue.drained = max(queue.drained, begun.index)
            elif not values:
                queue.empty.append((begun.index, ended.index))
    for queue in queues.values():
        for element in queue.elements.values():
            element.taken.sort()
    return queues


def _put(element: _Element, begun: Op, ended: Op | None) -> None:
    if ended is not None and ended.type is OpType.FAIL:
        element.refused = ended.index
        return
    element.tried += 1
    element.begin = min(element.begin, begun.index)
    if ended is not None and ended.type is OpType.OK:
        element.answers.append(ended.index)


class _Judged:
    """Applies the checks to one queue."""

    def __init__(self, queue: _Contents, history: History) -> None:
        self.queue, self.history = queue, history
        self.elements = list(queue.elements.values())
        # The elements whose time in the queue is known: they were enqueued once, and no unanswered request took them.
        once = (element for element in self.elements if element.tried == 1 and len(element.taken) < 2)
        self.known = [element for element in once if element.taken or not (queue.unanswered or queue.cut_off)]
        self._anomaly = partial(located, history, key=queue.key)

    def unexpected(self) -> Iterator[Anomaly]:
        """Yield the elements that were dequeued without having been enqueued before."""
        for element in self.elements:
            if not element.taken:
                continue
            begin, end = min(element.taken, key=lambda dequeue: dequeue[1])
            if element.begin < end:
                continue
            if element.tried:
                why, ops = "before it was enqueued", [element.begin]
            elif element.refused is not None:
                why, ops = "although its enqueue had definitely failed", [element.refused]
            else:
                why, ops = "although no client tried to enqueue it", []
            yield self._anomaly("unexpected", f"{shown(element.value)} was dequeued {why}", begin, end, *ops)

    def lost(self) -> Iterator[Anomaly]:
        """Yield one anomaly for the elements that were acknowledged before the last drain and never dequeued."""
        drained, unanswered = self.queue.drained, len(self.queue.unanswered)
        missing = [one for one in self.elements if len(one.taken) < sum(answer < drained for answer in one.answers)]
        if len(missing) <= unanswered or self.queue.cut_off:
            return
        total = sum(element.acknowledged for element in self.elements)
        text, detail = describe_losses([self.history[element.end] for element in missing], total, "element")
        perhaps = f"; dequeues with an unknown outcome may have taken {unanswered:,} of them" if unanswered else ""
        more = f" and {len(missing) - 1:,} more were" if len(missing) > 1 else " was"
        message = f"{text}: {shown(missing[0].value)}{more} never dequeued{perhaps}"
        ops = [op for element in missing[:LISTED_MAX] for op in (element.begin, element.end)]
        anomaly = self._anomaly("lost", message, *ops, self.queue.drained)
        yield replace(anomaly, time_ns=detail["first_ns"], detail=detail | {"lost": len(missing) - unanswered})

    def duplicated(self) -> Iterator[Anomaly]:
        for element in self.elements:
            if len(element.taken) > element.tried > 0:
                times = "once" if element.tried == 1 else f"{element.tried} times"
                message = f"{shown(element.value)} was enqueued {times} but dequeued {len(element.taken)} times"
                yield self._anomaly("duplicated", message, *(end for _, end in element.taken))

    def not_empty(self) -> Iterator[Anomaly]:
        """Yield the "empty" responses during which the queue was never empty."""
        begins: list[int] = []  # starts of the periods in which the queue was never empty
        ends: list[int] = []
        filled: list[list[_Element]] = []  # the elements that cover each period
        queued = ((element.end, element.out[0], element) for element in self.known if element.end < element.out[0])
        for begin, end, element in sorted(queued, key=lambda one: one[:2]):
            if not ends or begin > ends[-1]:
                begins.append(begin)
                ends.append(end)
                filled.append([element])
            elif end > ends[-1]:
                ends[-1] = end
                filled[-1].append(element)
        for asked, answered in self.queue.empty:
            place = bisect_right(begins, asked) - 1
            if place < 0 or ends[place] < answered:
                continue
            there = [one for one in filled[place] if one.end < answered and one.out[0] > asked]
            values = ", then ".join(shown(element.value) for element in there[:LISTED_MAX])
            message = f"a dequeue reported an empty queue, although it held {values} for the whole request"
            yield self._anomaly("not-empty", message, asked, answered, *(element.end for element in there[:LISTED_MAX]))

    def out_of_order(self) -> Iterator[Anomaly]:
        """Yield the pairs where the element that was definitely enqueued first was definitely dequeued last."""
        by_end = sorted((element for element in self.known if element.end < NEVER), key=lambda element: element.end)
        place, latest = 0, None
        for element in sorted((one for one in self.known if one.taken), key=lambda element: element.begin):
            while place < len(by_end) and by_end[place].end < element.begin:
                if latest is None or by_end[place].out[0] > latest.out[0]:
                    latest = by_end[place]
                place += 1
            if latest is not None and latest.out[0] > element.out[1]:
                before = f"{shown(latest.value)} was in the queue before {shown(element.value)} was enqueued"
                message = f"{before}, but {'was dequeued after it' if latest.taken else 'was never dequeued'}"
                yield self._anomaly("out-of-order", message, latest.end, element.begin, element.out[1], latest.out[0])

    def undecided(self, *, once: bool) -> Iterator[str]:
        queue = self.queue
        where = "" if queue.key is None else f" {queue.key}"
        left = [element for element in self.elements if len(element.taken) < element.acknowledged]
        if once:
            pass  # a missing element may still be in the queue
        elif any(max(element.answers) > queue.drained for element in left):
            yield f"the queue{where} was not drained after the last enqueue, so the missing elements may still be in it"
        elif queue.cut_off and left:
            yield f"a drain of the queue{where} has an unknown outcome and may have taken the missing elements"
        if once and (twice := [element for element in self.elements if element.tried > 1]):
            yield (
                f"{shown(twice[0].value)} was enqueued more than once in the queue{where}, so its dequeues cannot "
                "be attributed"
            )
