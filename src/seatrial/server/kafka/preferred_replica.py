"""Chooses the replica that a consumer should read from: nearby, up to date and with few readers (KIP-392).

The node that receives a Fetch request makes the choice, as a pure function of what it knows about the replicas. If it
chooses itself, the Fetch response must carry -1, because clients treat any other value as an instruction to switch
replicas.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

NEVER_S: Final = float("inf")  # the lag of a replica whose freshness was not confirmed in time


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaView:
    """One replica of a partition, as seen by the node that received a Fetch request.

    Attributes:
        start_offset, end_offset: The range of records that the replica is known to have.
        lag_s: An upper bound on how far the replica is behind, in seconds, or 0 if it is up to date.
        readers: The estimated number of other consumers that read from the replica.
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
    """Limits on how far a replica may lag, in seconds, if a consumer is to be directed to it.

    Attributes:
        lag_s: A replica that lags more than this is never chosen.
        moment_s: A replica that lags at most this much may be chosen even if it lacks the requested offset. It is
            expected to catch up before the consumer's request arrives.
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
    """Return the node from which a consumer should read at `offset`. `asked` is the node that it sent the Fetch to.

    If `asked` is a follower, the consumer stays there. If that follower lags too much, the consumer is sent to the
    leader instead (-1 if unknown).

    If `asked` is the leader, it picks the usable replica with the fewest readers in the consumer's `rack`. Without
    `spread`, the leader picks itself if it is in that rack, or if the rack has no usable replica. With `spread`, a
    consumer with no usable replica in its rack gets the replica with the fewest readers overall.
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
