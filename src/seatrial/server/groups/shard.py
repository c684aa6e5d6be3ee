"""A local replica of a consumer group or transaction shard, which runs a coordinator while it is the leader.

Invariant: a coordinator starts only after this node has applied an entry of its own term, which guarantees that it has
applied every acknowledged write. The coordinator stops when that term ends.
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
    """A local replica of a partition of an internal topic."""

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
        self._coordinator: Any = None  # a group or transaction coordinator
        self._term = Term(0)  # the term in which the coordinator started
        self._is_closed = False
        self._look()

    def close(self) -> None:
        """Stop the coordinator, because the replica is being removed or the node is stopping."""
        self._is_closed = True
        self._end()

    @property
    def coordinator(self) -> Any:
        """The coordinator, or the ErrorCode to return to a client if there is none."""
        if self._coordinator is not None:
            return self._coordinator
        return ErrorCode.COORDINATOR_LOAD_IN_PROGRESS if self.is_leader else ErrorCode.NOT_COORDINATOR

    def _look(self, _: asyncio.Future[None] | None = None) -> None:
        """Start the coordinator if this replica has become an established leader, and stop it if that term has ended.

        The method registers itself to run again whenever the replica's state changes.
        """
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
