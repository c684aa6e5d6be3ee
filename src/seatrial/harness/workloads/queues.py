"""The `queue` and `stream` workloads, which write numbers through a user-defined client and read them back.

Each number is written once. At the end, `queue` removes all remaining values, and `stream` reads the whole stream from
every node.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from typing import Any, Final

from seatrial.checkers.queues import DEQUEUE, DRAIN, ENQUEUE
from seatrial.checkers.registry import by_model
from seatrial.env import Rng
from seatrial.harness.workloads.base import Completion, Request
from seatrial.harness.workloads.user_workload import Workload, integer
from seatrial.history import OpType

NAME: Final = "main"  # the name of the only queue or stream
ENQUEUES: Final = 0.55  # The fraction of enqueues. It is above one half, so the queue slowly grows.
# Above this length, the queue slowly shrinks instead, so that the final drain fits into one operation's timeout.
BACKLOG_MAX: Final = 500


class Queue(Workload):
    """A workload that enqueues and dequeues unique numbers.

    The client must have three methods. `enqueue(key, value)` adds a value. `dequeue(key)` removes and returns a value,
    or returns None if the queue is empty. `drain(key)` removes and returns all remaining values.
    """

    methods = (ENQUEUE, DEQUEUE, DRAIN)
    first = Request(DRAIN, NAME)
    checkers = (by_model("total-queue"),)
    clients = 8
    _values = 0
    _backlog = 0  # The estimated length of the queue.

    def requests(self, rng: Rng) -> Generator[Request, Completion, None]:
        while True:
            if rng.chance(ENQUEUES if self._backlog < BACKLOG_MAX else 1 - ENQUEUES):
                self._values += 1
                enqueued = yield Request(ENQUEUE, NAME, self._values)
                self._backlog += enqueued.type is not OpType.FAIL
            elif (dequeued := (yield Request(DEQUEUE, NAME))).type is OpType.OK:
                self._backlog = 0 if dequeued.value is None else max(0, self._backlog - 1)

    def final(self) -> Sequence[Request]:
        return [Request(DRAIN, NAME)]

    def answer(self, request: Request, answer: Any) -> Any:
        if request.f == DRAIN:
            return [integer(value, DRAIN) for value in answer or ()]
        return integer(answer, DEQUEUE) if request.f == DEQUEUE else answer


class Stream(Workload):
    """A workload that appends unique numbers to a stream.

    The client must have two methods. `append(key, value)` adds a record and may return its offset. `final_read(key)`
    returns the whole stream in order, either as values or as (offset, value) pairs.
    """

    methods = ("append", "final_read")
    first = Request("final-read", NAME)
    checkers = (by_model("log"),)
    _values = 0

    def requests(self, rng: Rng) -> Generator[Request, Completion, None]:
        while True:
            self._values += 1
            yield Request("append", NAME, self._values)

    def final(self) -> Sequence[Request]:
        return [Request("final-read", NAME)]

    def answer(self, request: Request, answer: Any) -> Any:
        if request.f == "append":
            has_offset = answer is not None and answer is not True
            return [integer(answer, "append") if has_offset else None, request.value]
        pairs = [record if isinstance(record, list | tuple) else (place, record) for place, record in enumerate(answer)]
        return [[integer(offset, "final_read"), integer(value, "final_read")] for offset, value in pairs]
