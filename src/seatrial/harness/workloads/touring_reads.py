"""Makes one client of a transactional workload read from each node in turn.

The other clients leave a node at their first failed write, so none of them would read from a leader that is cut off.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from dataclasses import replace

from seatrial.checkers.txn.ops import READ
from seatrial.harness.workloads.base import Completion, Generator, Request
from seatrial.history import OpType


class TouringReads:
    """A generator in which the client `reader` reads the keys of the last committed transaction that wrote."""

    def __init__(self, others: Generator, reader: int, nodes: Sequence[int]) -> None:
        self._others = others
        self._reader = reader
        self._nodes = itertools.cycle(nodes)
        self._committed: Request | None = None
        self._read: Request | None = None

    def next(self, client: int) -> Request | None:
        if client != self._reader:
            return self._others.next(client)
        if self._committed is None:
            return None
        reads = [[READ, key, None] for _, key, _ in self._committed.value]
        self._read = replace(self._committed, value=reads, node=next(self._nodes))
        return self._read

    def completed(self, request: Request, completion: Completion) -> None:
        if request is self._read:
            return
        if completion.type is OpType.OK and any(f != READ for f, _, _ in request.value):
            self._committed = request
        self._others.completed(request, completion)
