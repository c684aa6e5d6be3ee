"""Decides how far the replicas of an idle group must have got.

A new leader commits the entries of earlier terms only together with one of its own (Raft §5.4.2), which it may write
as late as at its next request. Until then, it can have an uncommitted tail, and can know of fewer commits than a
follower of its predecessor.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Protocol


class Replica(Protocol):
    """The fields that a status and its recorded sample share."""

    @property
    def role(self) -> str | None: ...
    @property
    def commit_index(self) -> int | None: ...
    @property
    def last_applied(self) -> int | None: ...
    @property
    def last_index(self) -> int | None: ...


def committed_by_leader(replicas: Collection[Replica]) -> int | None:
    """Return the index that every replica must reach, if the group's only leader reports its commit index.

    Return None if the leader's log lacks an entry that another replica has applied, which no request would repair.
    """
    leaders = [replica for replica in replicas if replica.role == "leader"]
    if len(leaders) != 1:
        return None
    (leader,) = leaders
    furthest = max(replica.last_applied or 0 for replica in replicas)
    if leader.last_index is not None and leader.last_index < furthest:
        return None
    return leader.commit_index


def has_applied(replica: Replica, committed: int | None) -> bool:
    """Return whether a replica is known to have applied all entries up to `committed`, the leader's commit index."""
    if committed is None or replica.last_applied is None:
        return False
    return replica.last_applied >= committed
