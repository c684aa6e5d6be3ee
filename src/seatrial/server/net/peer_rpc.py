"""Questions that one node asks another, and their answers, apart from Raft.

Rule: an answer may be lost, or never come, and a question may be answered twice: so only what may be asked again is
asked here.  Whoever asks says how long it waits.
Knows nothing of what is asked: it travels as forwarded commands of a group that is none (as `introductions`).
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Callable, Coroutine
from typing import Any, Final, TypeVar

from seatrial.server.raft.ids import GroupId, NodeId, Term
from seatrial.server.raft.messages import ForwardProposal, Message
from seatrial.server.transport.base import Transport

T = TypeVar("T")
PEER_CALLS: Final = GroupId(4)  # not a Raft group
_HEAD: Final = struct.Struct(">?Q")  # whether it is an answer; the call
_CALLS: Final = (1 << 64) - 1


class PeerCalls:
    """Both sides of it, for one node.

    serve: answers a question of any node, this one included; first_call: drawn at random, so that no answer to a call
    from before a restart is taken for one to a new call.
    """

    def __init__(
        self,
        node_id: NodeId,
        transport: Transport,
        loop: asyncio.AbstractEventLoop,
        serve: Callable[[bytes], Coroutine[Any, Any, bytes]],
        *,
        first_call: int,
    ) -> None:
        self._node_id = node_id
        self._transport = transport
        self._loop = loop
        self._serve = serve
        self._call = first_call & _CALLS
        self._waiting: dict[int, asyncio.Future[bytes]] = {}
        self._serving: set[asyncio.Task[Any]] = set()

    async def ask(self, node: NodeId, question: bytes, timeout_s: float) -> bytes | None:
        """The answer; None where none came in time."""
        if node == self._node_id:
            own = self._kept(self._serve(question))
            await asyncio.wait((own,), timeout=timeout_s)
            return own.result() if own.done() else None
        self._call = (self._call + 1) & _CALLS
        call = self._call
        answer = self._waiting[call] = self._loop.create_future()
        try:
            self._say(node, _HEAD.pack(False, call) + question)
            await asyncio.wait((answer,), timeout=timeout_s)
            return answer.result() if answer.done() else None
        finally:
            del self._waiting[call]

    def receive(self, message: Message) -> None:
        """A question or an answer of a peer."""
        if not isinstance(message, ForwardProposal) or len(message.data) < _HEAD.size:
            return
        is_answer, call = _HEAD.unpack_from(message.data)
        said = message.data[_HEAD.size :]
        if is_answer:
            waiting = self._waiting.get(call)
            if waiting is not None and not waiting.done():
                waiting.set_result(said)
            return
        self._kept(self._answer(message.sender, call, said))

    def _kept(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        task = self._loop.create_task(work)
        self._serving.add(task)
        task.add_done_callback(self._serving.discard)
        return task

    async def _answer(self, node: NodeId, call: int, question: bytes) -> None:
        self._say(node, _HEAD.pack(True, call) + await self._serve(question))

    def _say(self, node: NodeId, data: bytes) -> None:
        self._transport.send(PEER_CALLS, [ForwardProposal(self._node_id, node, Term(0), data)])
        self._transport.flush()

    def close(self) -> None:
        """Answer nothing any more."""
        for task in self._serving:
            task.cancel()
