"""Follows the clients' most recent operations: which nodes are serving, and which keys were written last."""

from __future__ import annotations

import asyncio
from collections import deque
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from seatrial.checkers.access import access_of
from seatrial.harness.trial.judge.idleness import Idleness
from seatrial.history import FaultEvent, Op, OpType

RECENT_NS: Final = 3_000_000_000  # A node that has only failed requests for this long is not serving.
DOUBTFUL_WRITES: Final = 20
LAST_WRITES: Final = 6  # The number of writes that are remembered before each fault, and at the end of an episode.


@dataclass(slots=True)
class _Failures:
    """A series of requests of which none succeeded."""

    first_ns: int
    last_ns: int


class Activity:
    """The recent operations of a run in progress."""

    def __init__(self) -> None:
        self.has_written = False  # whether any write has been acknowledged
        self.written_ns = 0  # the time of the last such acknowledgement
        self.idleness = Idleness()
        self._writing: set[int] = set()  # the clients that have a write in flight
        self._interrupted: set[int] = set()  # those of them whose write began before a fault
        self._doubtful_keys: deque[str] = deque(maxlen=DOUBTFUL_WRITES)
        self._written = asyncio.Event()
        self._last_keys: deque[str] = deque(maxlen=LAST_WRITES)
        self._refused_keys: deque[str] = deque(maxlen=LAST_WRITES)
        self._keys_at_risk: list[str] = []
        # The next two are by node. None stands for the whole cluster.
        self._has_served: set[int | None] = {None}
        self._failures: dict[int | None, _Failures] = {}

    def add(self, op: Op) -> None:
        """Take the next event of the history."""
        self.idleness.add(op)
        if op.type is OpType.INVOKE:
            if access_of(op) == "write":
                self._writing.add(op.client)
            return
        if op.type is OpType.OK and op.client in self._writing:
            self._last_keys.append(op.key or "")
            self._written.set()
            self.has_written = True
            self.written_ns = op.time_ns
        elif op.client in self._writing:
            self._refused_keys.append(op.key or "")
        if op.type is OpType.INFO and op.client in self._interrupted:
            self._doubtful_keys.append(op.key or "")
        self._writing.discard(op.client)
        self._interrupted.discard(op.client)
        for place in (None, op.node):
            if op.type is OpType.OK:
                self._has_served.add(place)
                self._failures.pop(place, None)
            elif place in self._has_served:  # The followers of some systems never serve clients.
                self._failures.setdefault(place, _Failures(op.time_ns, op.time_ns)).last_ns = op.time_ns

    def on_fault(self, event: FaultEvent) -> None:
        """Take the next fault event."""
        if event.type == "inject":
            self._keys_at_risk.extend(self._last_keys)
            self._interrupted |= self._writing
        elif event.type == "heal":  # Clients avoid a node that has failed, so its old failures show nothing.
            for node in event.targets:
                self._failures.pop(node, None)

    def has_served(self, node: int | None) -> bool:
        """Return whether a request to this node has ever succeeded."""
        return node in self._has_served

    def is_serving(self, node: int, now_ns: int) -> bool:
        """Return false if the node, or the whole cluster, has been failing every request for a while."""
        series = filter(None, map(self._failures.get, (None, node)))
        return not any(one.last_ns - one.first_ns > RECENT_NS > now_ns - one.last_ns for one in series)

    async def next_write(self, timeout: float) -> None:
        """Wait until another write is acknowledged, or for `timeout` seconds."""
        self._written.clear()
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                await self._written.wait()

    def refused_keys(self, prefix: str) -> list[str]:
        """Return the keys below this prefix of the latest writes that were not acknowledged."""
        return sorted({key for key in self._refused_keys if key.startswith(prefix)} - {prefix})

    def last_keys(self) -> list[str]:
        """Return the keys that were written last, now and before each fault."""
        return list(dict.fromkeys([*self._keys_at_risk, *self._last_keys]))

    def doubtful_keys(self, prefix: str = "") -> list[str]:
        """Return the keys below this prefix of the writes that faults have interrupted, with unknown outcomes."""
        return [key for key in dict.fromkeys(self._doubtful_keys) if key.startswith(prefix)]

    def forget_checked_keys(self) -> None:
        """Forget the keys that the faults so far have put at risk."""
        self._keys_at_risk.clear()
        self._doubtful_keys.clear()
