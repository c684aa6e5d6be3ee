"""One shard of the consumer groups, or of transactions, on this node: its replica, and its coordinator while it leads.

Rule: a coordinator begins only when this node has applied an entry of its own term, so that it knows everything that
was ever acknowledged, and ends with that term.
Knows nothing of what is coordinated.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Any

from seatrial.marks import reached
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.partitions.base import HostedReplica
from seatrial.server.raft.ids import Term
from seatrial.server.replication.replica import Replica
from seatrial.server.state.metadata import Partition as Placement
from seatrial.server.state.metadata import Topic


class HostedShard(HostedReplica):
    """A partition of an internal topic that has a replica here."""

    def __init__(
        self,
        topic: Topic,
        placement: Placement,
        replica: Replica,
        make_coordinator: Callable[[], Any],
        *,
        alive: Callable[[], Sequence[int]],
    ) -> None:
        super().__init__(topic, placement, replica, alive=alive)
        self._make_coordinator = make_coordinator
        self._coordinator: Any = None  # of the topic's kind; it can be closed
        self._term = Term(0)  # in which the coordinator began
        self._is_closed = False
        self._look()

    def close(self) -> None:
        """The replica is given up, or the node stops."""
        self._is_closed = True
        self._end()

    @property
    def coordinator(self) -> Any:
        """Or the ErrorCode to tell a client that asks for it."""
        if self._coordinator is not None:
            return self._coordinator
        return ErrorCode.COORDINATOR_LOAD_IN_PROGRESS if self.is_leader else ErrorCode.NOT_COORDINATOR

    def _look(self, _: asyncio.Future[None] | None = None) -> None:
        """Begin or end a coordinator, now and whenever something has changed."""
        if self._is_closed:
            return
        if self.replica.closed:
            self._end()
            return
        if self._coordinator is not None and (not self.is_established or self.replica.node.term != self._term):
            self._end()
        if self._coordinator is None and self.is_established:
            self._term = self.replica.node.term
            self._coordinator = self._make_coordinator()
        self.replica.changed().add_done_callback(self._look)

    def _end(self) -> None:
        if self._coordinator is not None:
            reached("a coordinator ended with its lead")
            self._coordinator.close()
            self._coordinator = None
