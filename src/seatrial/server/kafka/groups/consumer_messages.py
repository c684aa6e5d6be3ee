"""What members of the consumer protocol (KIP-848) ask of their group, and what it goes by, apart from the wire."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, Protocol

import msgspec

from seatrial.server.kafka.groups.messages import Identity
from seatrial.server.state.cluster_model import Topic
from seatrial.server.state.consumer_groups import OwnedPartition

JOINING: Final = 0  # in the place of a member's epoch
LEAVING: Final = -1
AWAY: Final = -2  # a static member that will come back


class Beat(msgspec.Struct, frozen=True, kw_only=True):
    """A heartbeat.  None, and -1 for the timeout, in the place of what has not changed since the last one.

    `owned`: all partitions that the member has now; it has given up what is not named.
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
        """It says everything, because the member does not know what arrived of the last one."""
        subscribes = self.topics is not None or self.pattern is not None
        return self.rebalance_timeout_ms >= 0 and subscribes and self.owned is not None


class TopicsSeen(Protocol):
    """The topics as this node knows them; `machines.metadata.MetadataMachine` is one."""

    @property
    def topics(self) -> Mapping[str, Topic]: ...

    @property
    def applied_index(self) -> int: ...

    def topic_by_id(self, topic_id: bytes) -> Topic | None: ...
