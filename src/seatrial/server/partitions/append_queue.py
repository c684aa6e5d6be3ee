"""Commands for one partition that wait until their leader's log takes them, in the order in which they came.

A leader takes only so much that is not committed yet (`raft.proposing`), and nothing while it hands over.  Clients
would answer a refusal by sending again, behind what they have sent meanwhile, so that records change their order.
Rule: nothing overtakes what waits; a command waits until it is in the log, refused for good, or withdrawn by whoever
cancels its future.
"""

from __future__ import annotations

import asyncio
from typing import Any, Final, NamedTuple

from seatrial.marks import reached
from seatrial.server.kafka import backend
from seatrial.server.raft.errors import NotLeader, ProposalDropped
from seatrial.server.replication.proposals import fail
from seatrial.server.replication.replica import Replica

LOOK_AGAIN_S: Final = 0.1  # a leader that gives up handing over tells nobody


class _Waiting(NamedTuple):
    command: bytes
    outcome: asyncio.Future[Any]
    placed: asyncio.Future[None]


class AppendQueue:
    """In front of one replica's log."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._waiting: list[_Waiting] = []  # oldest first; few, for a connection waits with one at a time
        self._placing: asyncio.Task[None] | None = None

    def append(self, command: bytes, *, may_wait: bool = True) -> asyncio.Future[Any]:
        """The future gives what applying the command returned.

        Raises backend.NotLeader, and backend.ProposalDropped where it would have to wait and may not.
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
            raise backend.ProposalDropped(f"{len(self._waiting)} appends wait already")
        reached("an append waited until its leader's log had room")
        loop = self._replica.host.loop
        self._waiting.append(_Waiting(command, loop.create_future(), loop.create_future()))
        if self._placing is None:
            self._placing = loop.create_task(self._place())
        return self._waiting[-1].outcome

    def last_placed(self) -> asyncio.Future[None] | None:
        """Ends when nothing waits any more of what waits now; None: nothing does."""
        return self._waiting[-1].placed if self._waiting else None

    async def _place(self) -> None:
        while self._waiting:
            await asyncio.wait([self._replica.changed()], timeout=LOOK_AGAIN_S)
            while self._waiting and self._try(self._waiting[0]):
                placed = self._waiting.pop(0).placed
                placed.set_result(None)  # after the outcome, so that a refusal is known before more is read
        self._placing = None

    def _try(self, waiting: _Waiting) -> bool:
        """False where it has to wait on."""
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
    """Whatever became of the one becomes of the other, unless nobody waits for that any more."""
    error = None if ended.cancelled() else ended.exception()
    if outcome.done():
        return
    if ended.cancelled():
        outcome.cancel()
    elif error is not None:
        outcome.set_exception(error)
    else:
        outcome.set_result(ended.result())
