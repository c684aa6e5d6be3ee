"""Pure functions that find expired committed offsets (KIP-211).

A group with members keeps its offsets for all existing topics. In an empty group, retention starts when the last member
left or when the offset was committed, whichever is later.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator

from seatrial.server.state.groups import NEVER, StoredGroup


def expired(
    group: StoredGroup, wall_ms: int, retention_ms: int, topic_ids: Collection[bytes]
) -> Iterator[tuple[str, int, int]]:
    """Yield (topic, partition, commit time) for each of the group's committed offsets that has expired by `wall_ms`.

    An offset also counts as expired if its topic was deleted, which means that its id is not in `topic_ids`.
    """
    is_empty = not group.has_members
    for (topic, partition), offset in sorted(group.offsets.items()):
        until_ms = offset.expires_ms
        if until_ms == NEVER:
            until_ms = max(offset.committed_ms, group.changed_ms) + retention_ms
        if offset.topic_id not in topic_ids or (is_empty and until_ms <= wall_ms):
            yield topic, partition, offset.committed_ms


def is_spent(group: StoredGroup) -> bool:
    """Return whether the group has neither members nor offsets."""
    return not group.offsets and not group.pending and not group.has_members
