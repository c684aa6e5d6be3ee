"""The wire-independent requests and inputs of a consumer protocol group (KIP-848)."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, Protocol

import msgspec

from seatrial.server.kafka.groups.messages import Identity
from seatrial.server.state.cluster_model import Topic
from seatrial.server.state.consumer_groups import OwnedPartition

JOINING: Final = 0  # special values of a heartbeat's member epoch
LEAVING: Final = -1
AWAY: Final = -2  # a static member that will return


class Beat(msgspec.Struct, frozen=True, kw_only=True):
    """A ConsumerGroupHeartbeat request. An unchanged field is None (-1 for the timeout).

    `owned` lists all partitions that the member currently has, so any others have been given up.
    """

    identity: Identity
    epoch: int
    client_id: str
    client_host: str
    rack_id: str | None = None
    rebalance_timeout_ms: int = -1
    topics: tuple[str, ...] | None = None
    pattern: str | None = None
    assignor: str | None = None
    owned: frozenset[OwnedPartition] | None = None

    @property
    def is_full(self) -> bool:
        """Whether the heartbeat includes the subscription, the owned partitions and the rebalance timeout.

        Members normally omit unchanged fields, but send them all if their last heartbeat may have been lost.
        """
        subscribes = self.topics is not None or self.pattern is not None
        return self.rebalance_timeout_ms >= 0 and subscribes and self.owned is not None


class TopicsSeen(Protocol):
    """Read-only access to this node's topic metadata. `MetadataMachine` implements it."""

    @property
    def topics(self) -> Mapping[str, Topic]: ...

    @property
    def applied_index(self) -> int: ...

    def topic_by_id(self, topic_id: bytes) -> Topic | None: ...
