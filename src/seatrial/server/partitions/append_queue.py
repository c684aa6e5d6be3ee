"""A FIFO queue for commands that a partition's Raft leader cannot append yet.

A leader limits its uncommitted data (`raft.proposals`) and accepts nothing during a leadership transfer. Rejecting a
command at such a time would reorder records, because the client's retry could arrive after its later commands.

Invariant: no command overtakes a queued one. A command waits until it is appended, is rejected permanently, or is
withdrawn by cancelling its future.
"""

from __future__ import annotations

import asyncio
from typing import Any, Final, NamedTuple

from seatrial.marks import reached
from seatrial.server.kafka import backend
from seatrial.server.raft.errors import NotLeader, ProposalDropped
from seatrial.server.replication.proposals import fail
from seatrial.server.replication.replica import Replica

LOOK_AGAIN_S: Final = 0.1  # poll interval, because an aborted leadership transfer triggers no notification


class _Waiting(NamedTuple):
    command: bytes
    outcome: asyncio.Future[Any]
    placed: asyncio.Future[None]


class AppendQueue:
    """The queue in front of one replica's log."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._waiting: list[_Waiting] = []  # oldest first; short, since each connection queues one command at a time
        self._placing: asyncio.Task[None] | None = None

    def append(self, command: bytes, *, may_wait: bool = True) -> asyncio.Future[Any]:
        """Propose a command, queueing it if the leader cannot accept it yet. Return a future for its result.

        Raises:
            backend.NotLeader: This node is not the leader.
            backend.ProposalDropped: The command would have to be queued, but `may_wait` is false.
        """
        if not self._waiting:
            try:
                return self._replica.propose(command)
            except NotLeader as error:
                raise backend.NotLeader(error.leader or -1) from None
            except ProposalDropped as error:
                if not may_wait:
                    raise backend.ProposalDropped(error.reason) from None
        elif not may_wait:
            raise backend.ProposalDropped(
                f"too much data is waiting to be appended to the partition's log (queued appends: {len(self._waiting)})"
            )
        reached("an append waited until its leader's log had room")
        loop = self._replica.host.loop
        self._waiting.append(_Waiting(command, loop.create_future(), loop.create_future()))
        if self._placing is None:
            self._placing = loop.create_task(self._place())
        return self._waiting[-1].outcome

    def last_placed(self) -> asyncio.Future[None] | None:
        """Return a future that resolves when all commands now in the queue have left it, or None if it is empty."""
        return self._waiting[-1].placed if self._waiting else None

    async def _place(self) -> None:
        while self._waiting:
            await asyncio.wait([self._replica.changed()], timeout=LOOK_AGAIN_S)
            while self._waiting and self._try(self._waiting[0]):
                placed = self._waiting.pop(0).placed
                # After `_try` has set the outcome, so that a rejection is recorded before more requests are read.
                placed.set_result(None)
        self._placing = None

    def _try(self, waiting: _Waiting) -> bool:
        """Try to propose a queued command.

        Return False if the leader cannot accept it yet. Return True if it was proposed, has failed or was cancelled.
        """
        outcome = waiting.outcome
        if outcome.done():
            reached("an append was withdrawn before its leader's log had room")
            return True
        if self._replica.closed:
            fail(outcome, backend.NotLeader())
            return True
        try:
            proposed = self._replica.propose(waiting.command)
        except ProposalDropped:
            return False
        except NotLeader as error:
            fail(outcome, backend.NotLeader(error.leader or -1))
            return True
        proposed.add_done_callback(lambda ended: pass_on(ended, outcome))
        return True


def pass_on(ended: asyncio.Future[Any], outcome: asyncio.Future[Any]) -> None:
    """Copy the result, exception or cancellation of the future `ended` to `outcome`, if `outcome` is still pending."""
    error = None if ended.cancelled() else ended.exception()
    if outcome.done():
        return
    if ended.cancelled():
        outcome.cancel()
    elif error is not None:
        outcome.set_exception(error)
    else:
        outcome.set_result(ended.result())
