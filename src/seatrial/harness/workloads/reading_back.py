"""Makes clients read their own writes from other nodes, which is where session guarantees break."""

from __future__ import annotations

from collections.abc import Sequence

from seatrial.env import Rng
from seatrial.harness.workloads.base import Completion, Generator, Request
from seatrial.history import OpType


class ReadingBack:
    """A generator in which every second client follows each acknowledged write with reads of its key.

    It reads on up to two other `nodes`, and then on its own again. Without that last read, a stale value could pass for
    a later write.

    The other clients stay on their nodes, so that a node that hangs does not hold up all of them.
    """

    def __init__(self, generator: Generator, nodes: Sequence[int], rng: Rng) -> None:
        self._generator = generator
        self._nodes = nodes
        self._rng = rng
        self._writers: dict[int, int] = {}  # the client of each write in flight, by the identity of its request
        self._due: dict[int, list[Request]] = {}

    def next(self, client: int) -> Request | None:
        if self.is_urgent(client):
            return self._due[client].pop(0)
        request = self._generator.next(client)
        if request is not None and request.f != "read" and client % 2 == 0:
            self._writers[id(request)] = client
        return request

    def is_urgent(self, client: int) -> bool:
        """Return whether the client's next request is a read that must not wait for replication."""
        return bool(self._due.get(client))

    def completed(self, request: Request, completion: Completion) -> None:
        self._generator.completed(request, completion)
        client = self._writers.pop(id(request), None)
        if client is not None and completion.type is OpType.OK:
            others = [node for node in self._nodes if node != completion.node]
            nodes = [*self._rng.sample(others, min(2, len(others))), None]
            self._due[client] = [Request("read", request.key, node=node) for node in nodes]
