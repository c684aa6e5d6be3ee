"""Chooses the replica that a consumer should read from: nearby, up to date and with few readers (KIP-392).

The choice is a pure function of the queried node's view. If that node chooses itself, the response carries -1, because
clients treat any other value as an instruction to switch replicas.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

NEVER_S: Final = float("inf")  # the lag of a replica whose freshness was not confirmed in time


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaView:
    """The queried node's view of one replica.

    Attributes:
        start_offset, end_offset: The range of records that the replica is known to have.
        lag_s: An upper bound on the age of its newest data, or 0 if it is up to date.
        readers: The estimated number of consumers that read from it, excluding the requester.
    """

    node: int
    rack: str = ""
    is_up: bool = True
    start_offset: int = 0
    end_offset: int = 0
    lag_s: float = 0.0
    readers: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """Limits on replica lag.

    Attributes:
        lag_s: A replica with more lag is never chosen.
        moment_s: A replica within this lag may be chosen for an offset that it does not have yet, because it will have
            it before the consumer arrives.
    """

    lag_s: float = 10.0
    moment_s: float = 0.5


def preferred_replica(
    *,
    asked: int,
    leader: int,
    replicas: Sequence[ReplicaView],
    offset: int,
    rack: str = "",
    spread: bool = False,
    limits: Limits,
) -> int:
    """Return the node to read from.

    If `asked` is a follower, the result is that follower unless it lags too much, and otherwise the leader (-1 if
    unknown).

    If `asked` is the leader, the result is the leader by default. For a consumer with a rack, it is the replica in that
    rack with the fewest readers. With `spread`, a consumer with no rack or no usable replica in its rack gets the
    replica with the fewest readers overall.
    """
    if asked != leader:
        own = next(replica for replica in replicas if replica.node == asked)
        return asked if own.lag_s <= limits.lag_s else leader
    able = [replica for replica in replicas if replica.node == leader or _can_serve(replica, offset, limits)]
    near = [replica for replica in able if rack and replica.rack == rack]
    if not near and not spread:
        return leader
    if not spread and any(replica.node == leader for replica in near):
        return leader
    best = min(near or able, key=lambda replica: (replica.readers, replica.node != leader, replica.lag_s, replica.node))
    return best.node


def _can_serve(replica: ReplicaView, offset: int, limits: Limits) -> bool:
    has_it = replica.start_offset <= offset and (offset <= replica.end_offset or replica.lag_s <= limits.moment_s)
    return replica.is_up and replica.lag_s <= limits.lag_s and has_it
