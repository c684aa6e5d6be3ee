"""The queue of consumer group changes (decisions) that a coordinator has made but Raft has not yet committed.

Invariant: records are appended in the order in which they were decided. If Raft drops a proposal, it is retried, and
the later records wait behind it.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from seatrial.marks import reached
from seatrial.server.raft.errors import NotLeader, ProposalDropped

RETRY_S: Final = 0.02  # retry interval when Raft drops a proposal


class Decisions:
    """The consumer group state changes that a coordinator has made but Raft has not yet committed.

    `propose` appends a command to the Raft log, and raises the same errors as `RaftNode.propose`. `on_committed` is
    called with a consumer group's id once all of that group's changes are committed.
    """

    def __init__(
        self,
        propose: Callable[[bytes], asyncio.Future[Any]],
        loop: asyncio.AbstractEventLoop,
        on_committed: Callable[[str], None],
    ) -> None:
        self._propose = propose
        self._loop = loop
        self._on_committed = on_committed
        self._last: dict[str, asyncio.Future[bool]] = {}  # each group's last uncommitted record
        self._refused: deque[tuple[bytes, asyncio.Future[bool]]] = deque()  # records that Raft had no room for
        self._is_closed = False

    def close(self) -> None:
        """Stop after leadership is lost. Pending futures never complete."""
        self._is_closed = True

    def under_way(self, group_id: str) -> asyncio.Future[bool] | None:
        """Return a future that resolves when the group's latest change is committed, or None if it already is."""
        return self._last.get(group_id)

    def write(self, group_id: str, command: bytes) -> asyncio.Future[bool]:
        """Replicate a decision. The future completes on commit, or never if leadership is lost."""
        written: asyncio.Future[bool] = self._loop.create_future()
        self._last[group_id] = written
        written.add_done_callback(lambda done: self._written(group_id, done))
        if self._refused:
            self._refused.append((command, written))
        else:
            self._offer(command, written)
        return written

    def _offer(self, command: bytes, written: asyncio.Future[bool]) -> None:
        try:
            proposed = self._propose(command)
        except ProposalDropped:
            reached("a group's record had to wait until Raft could take it")
            self._refused.appendleft((command, written))
            self._loop.call_later(RETRY_S, self._offer_again)
        except NotLeader:
            return  # leadership was lost, so this coordinator is about to be closed
        else:
            proposed.add_done_callback(partial(self._proposed, written))

    def _offer_again(self) -> None:
        """Retry the dropped records in order, so that an earlier record never follows a later one."""
        while self._refused and not self._is_closed:
            command, written = self._refused.popleft()
            before = len(self._refused)
            self._offer(command, written)
            if len(self._refused) > before:
                return

    def _proposed(self, written: asyncio.Future[bool], proposed: asyncio.Future[Any]) -> None:
        if proposed.exception() is None and not self._is_closed:
            written.set_result(True)

    def _written(self, group_id: str, written: asyncio.Future[bool]) -> None:
        if self._last.get(group_id) is written:
            del self._last[group_id]
            self._on_committed(group_id)
