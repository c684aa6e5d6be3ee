"""Reports the state of the metadata group for DescribeQuorum.

Only the leader knows how far each member has replicated, so the other nodes forward the request to it.
"""

from __future__ import annotations

import asyncio
from typing import Final

import msgspec

from seatrial.env import Clock
from seatrial.server.kafka.backend import Quorum, QuorumMember
from seatrial.server.net.peer_rpc import PeerCalls
from seatrial.server.raft.ids import GroupId, NodeId
from seatrial.server.replication.multiraft import MultiRaft
from seatrial.server.replication.replica import Replica

QUORUM_CALLS: Final = GroupId(5)  # a reserved id, not a Raft group; releases without DescribeQuorum ignore it
CALL_TIMEOUT_S: Final = 1.0
NO_LEADER_DELAY_S: Final = 0.05  # slows down clients that retry without backoff


class QuorumStatus:
    """Serves the status of the metadata group to this node and to its peers."""

    def __init__(self, node_id: NodeId, multiraft: MultiRaft, replica: Replica, clock: Clock, first_call: int) -> None:
        self._multiraft, self._replica, self._clock = multiraft, replica, clock
        self._calls = PeerCalls(
            node_id, multiraft.transport, multiraft.loop, self._serve, first_call=first_call, group=QUORUM_CALLS
        )
        multiraft.listeners[QUORUM_CALLS] = self._calls.receive

    async def describe(self) -> Quorum | None:
        """Return the leader's view of the group, or None if no leader responds."""
        leader = self._replica.node.leader
        if leader is None:
            await asyncio.sleep(NO_LEADER_DELAY_S)
            return None
        response = await self._calls.ask(leader, b"", CALL_TIMEOUT_S)
        return msgspec.msgpack.decode(response, type=Quorum) if response else None

    async def _serve(self, request: bytes) -> bytes:
        if not self._replica.node.is_leader:
            return b""
        status = self._replica.status()
        now_us, now_ms = self._clock.now_us(), self._clock.wall_ms()
        members = [QuorumMember(status.node_id, status.last_index, now_ms, now_ms, is_voter=True)]
        for node, peer in status.peers.items():
            # The followers of a quiesced group send no responses, but their hosts still send heartbeats.
            contact_us = max(peer.last_response_us, self._multiraft.heard_us(self._replica, node))
            contact_ms = now_ms - (now_us - contact_us) // 1000 if peer.match_index else -1
            caught_up_ms = contact_ms if peer.caught_up else -1
            end = peer.match_index or -1  # 0 means that the peer has not responded to this leader
            members.append(QuorumMember(node, end, contact_ms, caught_up_ms, is_voter=not peer.is_learner))
        return msgspec.msgpack.encode(Quorum(status.node_id, status.term, status.commit_index, sorted(members)))
