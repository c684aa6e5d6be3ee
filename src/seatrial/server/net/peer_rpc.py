"""Remote procedure calls between nodes, which bypass the Raft log.

A response can be lost and a request can be served twice, so requests must be idempotent. The caller sets the timeout.
To reuse the Raft transport, each call is sent as a forwarded-proposal message with a reserved group ID.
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
_HEAD: Final = struct.Struct(">?Q")  # is a response, call ID
_CALLS: Final = (1 << 64) - 1


class PeerCalls:
    """Sends remote procedure calls to other nodes and serves theirs.

    Args:
        serve: Returns the response to a request from any node, including this one.
        first_call: The first call ID. It should be random, so that a response from before a restart does not match a
            new call.
        group: The reserved Raft group ID that marks this service's messages on the transport.
    """

    def __init__(
        self,
        node_id: NodeId,
        transport: Transport,
        loop: asyncio.AbstractEventLoop,
        serve: Callable[[bytes], Coroutine[Any, Any, bytes]],
        *,
        first_call: int,
        group: GroupId = PEER_CALLS,
    ) -> None:
        self._group = group
        self._node_id = node_id
        self._transport = transport
        self._loop = loop
        self._serve = serve
        self._call = first_call & _CALLS
        self._waiting: dict[int, asyncio.Future[bytes]] = {}
        self._serving: set[asyncio.Task[Any]] = set()

    async def ask(self, node: NodeId, question: bytes, timeout_s: float) -> bytes | None:
        """Return the node's response, or None on timeout."""
        if node == self._node_id:
            own = self._kept(self._serve(question))
            await asyncio.wait((own,), timeout=timeout_s)
            return own.result() if own.done() else None
        self._call = (self._call + 1) & _CALLS
        call = self._call
        answer = self._waiting[call] = self._loop.create_future()
        try:
            self._send_to(node, _HEAD.pack(False, call) + question)
            await asyncio.wait((answer,), timeout=timeout_s)
            return answer.result() if answer.done() else None
        finally:
            del self._waiting[call]

    def receive(self, message: Message) -> None:
        """Handle a request or a response from a peer."""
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
        self._send_to(node, _HEAD.pack(True, call) + await self._serve(question))

    def _send_to(self, node: NodeId, data: bytes) -> None:
        self._transport.send(self._group, [ForwardProposal(self._node_id, node, Term(0), data)])
        self._transport.flush()

    def close(self) -> None:
        """Cancel the requests that are being served."""
        for task in self._serving:
            task.cancel()
