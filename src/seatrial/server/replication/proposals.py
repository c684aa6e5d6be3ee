"""Track one group's local proposals until their outcome is known.

Invariant: a proposal succeeds only when its own entry (index and term), or the command with its request id, is applied
locally. A proposal has definitely failed only when an entry of another term is applied at its index, or one of a later
term before it. Every other outcome is unknown.

A forwarded command that its sender never retries is accepted only once, even if the message is duplicated. Otherwise a
repeated write could undo a later one.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any, Final

from seatrial.marks import reached
from seatrial.server.errors import OutcomeUnknown, ProposalLost
from seatrial.server.raft.ids import Index, Term
from seatrial.server.raft.messages import COMMAND, Entry

TAKEN_MAX: Final = 4096  # the number of forwarded commands remembered for deduplication


class Waiter:
    """A proposal of this node that is not applied yet."""

    __slots__ = ("future", "index", "term")

    def __init__(self, term: Term, index: Index, future: asyncio.Future[Any]) -> None:
        self.term = term
        self.index = index
        self.future = future


class OpenProposals:
    """The proposals of one group that are waiting for an outcome.

    Proposals appended on this node are ordered by term and index. Those forwarded are kept by request id.

    Args:
        request_id: Returns the request id of an encoded command.
        once_id: Returns the request id of a command that its sender never retries, and None for other commands. It is
            used to drop duplicated messages. Omit it if all commands may be retried.
    """

    __slots__ = ("_name", "_once_id", "_request_id", "_requests", "_taken", "waiters")

    def __init__(
        self,
        name: str,
        request_id: Callable[[bytes], bytes | None] | None,
        once_id: Callable[[bytes], bytes | None] | None = None,
    ) -> None:
        self.waiters: deque[Waiter] = deque()
        self._name = name
        self._request_id = request_id
        self._requests: dict[bytes, asyncio.Future[Any]] = {}
        self._once_id = once_id
        self._taken: dict[bytes, None] = {}  # oldest first

    def __bool__(self) -> bool:
        return bool(self.waiters) or bool(self._requests)

    @property
    def forwarded(self) -> int:
        """The number of pending forwarded commands."""
        return len(self._requests)

    def appended(self, term: Term, index: Index, future: asyncio.Future[Any]) -> None:
        """Register `future` to wait for the entry with this term and index."""
        self.waiters.append(Waiter(term, index, future))

    def passed_on(self, request_id: bytes, future: asyncio.Future[Any]) -> None:
        """Register `future` to receive the result of a command that was forwarded to the leader.

        The command is recognized by `request_id` when it is applied. Cancelling the future removes the registration.
        """
        self._requests[request_id] = future
        future.add_done_callback(lambda ended: self._forget(request_id, ended))

    def _forget(self, request_id: bytes, ended: asyncio.Future[Any]) -> None:
        if self._requests.get(request_id) is ended:  # the command may have been resent under the same id
            del self._requests[request_id]

    def was_taken(self, data: bytes) -> bool:
        """Return whether a forwarded command is a duplicate of one received earlier, and remember its id.

        Only commands that their sender never retries are tracked. The ids can be kept in this node's memory alone: a
        duplicated message reaches the same node as the original, and its connection does not survive a restart.
        """
        name = None if self._once_id is None else self._once_id(data)
        if name is None:
            return False
        if name in self._taken:
            return True
        self._taken[name] = None
        if len(self._taken) > TAKEN_MAX:
            del self._taken[next(iter(self._taken))]
        return False

    def applied(self, entry: Entry, result: Any) -> None:
        """Complete the proposal, if any, that was waiting for `entry`."""
        waiters = self.waiters
        if waiters and waiters[0].index == entry.index and waiters[0].term != entry.term:
            self.fail_overwritten(entry.term, entry.index)
        if waiters and waiters[0].index == entry.index:
            waiter = waiters.popleft()
            if not waiter.future.done():
                waiter.future.set_result(result)
        elif self._requests and self._request_id is not None and entry.kind == COMMAND:
            request_id = self._request_id(entry.data)
            future = self._requests.pop(request_id, None) if request_id is not None else None
            if future is not None and not future.done():
                reached("a command that was passed on to the leader was applied where it was asked")
                future.set_result(result)

    def fail_overwritten(self, term: Term, index: Index) -> None:
        """Fail the proposals that cannot be in a log with this committed entry. Call it for each term's first entry.

        Terms never decrease along a log. A later leader can also commit an entry that is older than a proposal.
        """
        kept: deque[Waiter] = deque()
        for waiter in self.waiters:
            if waiter.term < term or (waiter.term > term and waiter.index <= index):
                reached("a proposal was surely lost: another leader's entry took its place")
                fail(waiter.future, ProposalLost(f"another leader overwrote entry {waiter.index} of {self._name}"))
            else:
                kept.append(waiter)
        self.waiters.clear()
        self.waiters.extend(kept)

    def skipped_to(self, term: Term, index: Index) -> None:
        """Account for a snapshot that ends with this entry. The proposals that it covers fail with OutcomeUnknown."""
        for waiter in self.waiters:
            if waiter.index <= index:
                reached("a snapshot was installed over an open proposal")
                fail(waiter.future, OutcomeUnknown(f"a snapshot of {self._name} replaced the entry; outcome unknown"))
        self.waiters = deque(waiter for waiter in self.waiters if waiter.index > index)
        self.fail_overwritten(term, index)

    def give_up(self, term: Term) -> None:
        """Fail the pending proposals of `term` and earlier terms with OutcomeUnknown.

        This is called when the grace period after a loss of leadership has expired.
        """
        while self.waiters and self.waiters[0].term <= term:
            waiter = self.waiters.popleft()
            reached("a proposal's fate stayed unknown after the lead was lost")
            fail(waiter.future, OutcomeUnknown(f"lost leadership of {self._name} with entry {waiter.index} pending"))

    def close(self) -> None:
        """Fail all proposals with OutcomeUnknown, because nothing more will be applied."""
        gone = OutcomeUnknown(f"{self._name} was closed on this node")
        for waiter in self.waiters:
            reached("a group was closed with a proposal open")
            fail(waiter.future, gone)
        self.waiters.clear()
        for future in list(self._requests.values()):
            fail(future, gone)


def fail(future: asyncio.Future[Any], error: Exception) -> None:
    """Set `error` on a future unless it is already done or cancelled."""
    if not future.done():
        future.set_exception(error)
