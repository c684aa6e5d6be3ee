"""Records the operations of all workloads in one history, on one monotonic clock.

Invariant: an operation's invocation is recorded before the request is sent, and its completion after the outcome is
known. A client number is never used again after one of its operations ends with an unknown outcome (`info`).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from threading import RLock
from typing import Final

from seatrial.checkers.access import access_of, is_read_step
from seatrial.env import Clock
from seatrial.harness.workloads.base import Completion, Request
from seatrial.history import History, Json, Op, OpType

FROM_REMOVED_NODE: Final = "discarded, because a removed node may have answered"


class Recorder:
    """The only writer of a run's history. Several threads may use it.

    Args:
        clock: The source of the events' times, which are recorded in nanoseconds.
        sink: A function that is called with each event as it is recorded, such as `rundir.RecordWriter.write`.
        begin_us: The reading of `clock` that counts as time 0. By default, it is the time of the recorder's creation.
        keep: Whether to store the events in `history`. If False, they are only passed to `sink`.
    """

    def __init__(
        self, clock: Clock, sink: Callable[[Op], None] | None = None, *, begin_us: int | None = None, keep: bool = True
    ) -> None:
        self.history = History()
        self.events = 0
        self.on_write: Callable[[int | None], None] | None = None  # receives the node of each acknowledged write
        self.leaving: set[int] = set()  # the nodes that may have been removed, and may rightly return stale data
        self._keep = keep
        self.counts: Counter[tuple[str, OpType]] = Counter()  # events so far by (f, type)
        self._clock = clock
        self._sink = sink
        # The number of events passed to the sink. If an interrupt skips an event, no later one is passed, so that the
        # file has no gap.
        self._sunk = 0
        self._begin_us = clock.now_us() if begin_us is None else begin_us
        self._clients = 0
        self._lock = RLock()
        self._open: dict[int, Request] = {}

    def now_ns(self) -> int:
        """Return the nanoseconds since the run began."""
        return self.since_begin_ns(self._clock.now_us())

    def since_begin_ns(self, clock_us: int) -> int:
        """Convert a clock reading in microseconds to nanoseconds since the run began."""
        return (clock_us - self._begin_us) * 1000

    def aside(self) -> Recorder:
        """Return a recorder with the same times, for operations that are not part of the history."""
        return Recorder(self._clock, begin_us=self._begin_us)

    def new_client(self) -> int:
        """Return an unused client number."""
        with self._lock:
            self._clients += 1
            return self._clients - 1

    def invoke(self, client: int, request: Request) -> None:
        """Record that `client` is about to try `request`."""
        assert client not in self._open, f"client {client} already has an operation open"
        self._open[client] = request
        with self._lock:
            self._append(client, OpType.INVOKE, request, request.value, None, request.node)

    def complete(self, client: int, completion: Completion) -> None:
        """Record the outcome of the client's open operation."""
        request = self._open.pop(client)
        node = completion.node if completion.node is not None else request.node
        may_be_stale = self.leaving and (node is None or node in self.leaving)
        if may_be_stale and _only_shows_data(request, completion):
            completion = Completion(type=OpType.FAIL, error=FROM_REMOVED_NODE)
        with self._lock:
            self._append(client, completion.type, request, completion.value, completion.error, node)

    @property
    def in_flight(self) -> int:
        """The number of operations that have no outcome yet."""
        return len(self._open)

    def total(self, kind: OpType) -> int:
        """Return the number of recorded events of this type."""
        return sum(count for (_, counted), count in self.counts.items() if counted is kind)

    def _append(
        self, client: int, kind: OpType, request: Request, value: Json, error: str | None, node: int | None
    ) -> None:
        op = Op(
            index=self.events,
            time_ns=self.now_ns(),
            client=client,
            type=kind,
            f=request.f,
            key=request.key,
            value=value,
            error=error,
            node=node,
        )
        self.events += 1
        if self._keep:
            self.history.append(op)
        self.counts[op.f, kind] += 1
        if self.on_write is not None and kind is OpType.OK and access_of(op) == "write":
            self.on_write(node)
        if self._sink is not None and op.index == self._sunk:
            try:
                self._sink(op)
            except Exception:
                # Count the event anyway, so that later events reach the sink and every client sees its error.
                self._sunk += 1
                raise
            self._sunk += 1


def _only_shows_data(request: Request, completion: Completion) -> bool:
    """Return whether a response shows data and has changed nothing, not even the position of a consumer."""
    if completion.type is not OpType.OK:
        return completion.error == "mismatch"
    if request.f == "txn" and isinstance(request.value, list):
        return all(map(is_read_step, request.value))
    return request.f in ("read", "get", "scan")
