"""Linearizable reads for one group. All reads that start in one loop iteration share a read index.

Invariant: a read completes only after the replica has applied a read index that was requested after the read started
and was confirmed by the leader.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final, Protocol

from seatrial.marks import reached
from seatrial.server.errors import DeadlinePassed, NoLeader
from seatrial.server.raft.errors import NotLeader
from seatrial.server.raft.ids import Index
from seatrial.server.raft.node import RaftNode
from seatrial.server.raft.read_index import ReadState
from seatrial.server.replication.proposals import fail

READ_PATIENCE_US: Final = 2_000_000  # a read index request is abandoned after this time, and the caller may retry
READ_ATTEMPT_S: Final = 0.5  # retry interval, because a request may be lost with its leader
RETRY_S: Final = 0.02  # retry interval while no leader is known


class Readable(Protocol):
    """The part of a replica that a linearizable read uses."""

    def read_barrier(self) -> asyncio.Future[None]: ...

    def changed(self) -> asyncio.Future[None]: ...


async def until_current(replica: Readable, timeout_s: float) -> None:
    """Wait, with retries, until the replica has applied everything that was committed before this call.

    Raises DeadlinePassed (definite) if no leader confirms the read in time.
    """
    loop = asyncio.get_running_loop()
    deadline = loop.time() + timeout_s
    last: Exception | None = None
    while (left := deadline - loop.time()) > 0:
        try:
            await asyncio.wait_for(replica.read_barrier(), min(READ_ATTEMPT_S, left))
            return
        except NoLeader as error:
            last = error
            await asyncio.wait([replica.changed()], timeout=min(RETRY_S, left))
        except TimeoutError:
            last = None
    seen = f" (last: {last})" if last else ""
    raise DeadlinePassed(f"no leader confirmed the read within {timeout_s:g} s{seen}", definite=True)


class ReadBatch:
    """The reads that share one read index."""

    __slots__ = ("asked_us", "futures", "index")

    def __init__(self, asked_us: int) -> None:
        self.asked_us = asked_us
        self.futures: list[asyncio.Future[None]] = []
        self.index = 0


class ReadBarriers:
    """The pending reads, which wait for a read index to be requested, then confirmed, then applied."""

    __slots__ = ("_asked", "_joining", "_name", "_ripening", "batches")

    def __init__(self, name: str) -> None:
        self.batches = 0  # the number of requests so far, which is also the latest context
        self._name = name
        self._joining: ReadBatch | None = None
        self._asked: dict[int, ReadBatch] = {}  # by context, oldest first
        self._ripening: list[ReadBatch] = []

    @property
    def must_ask(self) -> bool:
        return self._joining is not None

    @property
    def has_unanswered(self) -> bool:
        return bool(self._asked)

    def join(self, future: asyncio.Future[None], now_us: int) -> None:
        if self._joining is None:
            self._joining = ReadBatch(now_us)
        self._joining.futures.append(future)

    def ask(self, node: RaftNode, now_us: int) -> None:
        """Request one read index from the Raft node for all reads that have started since the previous request."""
        batch, self._joining = self._joining, None
        assert batch is not None
        for context in list(self._asked):
            if now_us - self._asked[context].asked_us < READ_PATIENCE_US:
                break
            reached("a read index was never answered, and was given up")
            self._refuse(self._asked.pop(context), "the leader did not respond")
        self.batches += 1
        context = self.batches
        self._asked[context] = batch
        try:
            node.read_index(context, now_us)
        except NotLeader:
            self._refuse(self._asked.pop(context), "no leader is known")

    def answered(self, reads: Sequence[ReadState], last_applied: Index) -> None:
        for read in reads:
            batch = self._asked.pop(read.context, None)
            if batch is None:
                reached("a read index was answered after it had been given up")
                continue
            if read.index == 0:
                self._refuse(batch, "the leader could not confirm the read")
            else:
                batch.index = read.index
                self._ripening.append(batch)
        self.applied(last_applied)

    def applied(self, last_applied: Index) -> None:
        """Complete the reads whose index is at most `last_applied`."""
        if not self._ripening:
            return
        ripe = [batch for batch in self._ripening if batch.index <= last_applied]
        self._ripening = [batch for batch in self._ripening if batch.index > last_applied]
        for batch in ripe:
            for future in batch.futures:
                if not future.done():
                    future.set_result(None)

    def close(self) -> None:
        batches = [*self._asked.values(), *self._ripening, *([self._joining] if self._joining else [])]
        for batch in batches:
            self._refuse(batch, "the group was closed on this node")
        self._asked.clear()
        self._ripening.clear()
        self._joining = None

    def _refuse(self, batch: ReadBatch, reason: str) -> None:
        for future in batch.futures:
            fail(future, NoLeader(f"{self._name}: {reason}"))
