"""Invariants of consumer protocol groups, checked after each entry that a replica applies.

partition-of-two-members    a partition is assigned to, or being revoked from, at most one member
group-epoch-went-back       the epoch or generation of a member or a group never decreases
"""

from __future__ import annotations

from collections.abc import Iterator

from seatrial.server.state.groups import GroupsMachine, StoredGroup


class ConsumerPromises:
    """A checker of the consumer group invariants on one replica. It is replaced when the replica restarts."""

    def __init__(self) -> None:
        self._epochs: dict[tuple[str, str], int] = {}  # by (group, member); "" is the group itself

    def broken(self, machine: GroupsMachine) -> Iterator[tuple[str, str]]:
        """Yield the name and a description of each violated invariant."""
        for group_id, group in machine.groups.items():
            yield from self._shared(group_id, group)
            yield from self._back(group_id, group)
        for key in [key for key in self._epochs if key[0] not in machine.groups]:
            del self._epochs[key]  # a deleted group starts over

    def _shared(self, group_id: str, group: StoredGroup) -> Iterator[tuple[str, str]]:
        owners: dict[tuple[bytes, int], str] = {}
        for member in group.consumers.members.values() if group.consumers else ():
            assigned = ((topic_id, partition) for topic_id, partition, _ in member.assigned)
            for one in (*assigned, *member.revoking):
                other = owners.setdefault(one, member.member_id)
                if other != member.member_id:
                    text = f"partition {one[1]} is owned by both {other} and {member.member_id} in group {group_id}"
                    yield "partition-of-two-members", text

    def _back(self, group_id: str, group: StoredGroup) -> Iterator[tuple[str, str]]:
        epochs = {"": group.record.generation}
        if group.consumers is not None:
            epochs = {member.member_id: member.epoch for member in group.consumers.members.values()}
            epochs[""] = group.consumers.head.target_epoch
        for member_id, epoch in epochs.items():
            before = self._epochs.get((group_id, member_id), 0)
            if 0 < epoch < before:
                who = f"member {member_id} of group {group_id}" if member_id else f"group {group_id}"
                yield "group-epoch-went-back", f"{who} went back to epoch {epoch} from epoch {before}"
            self._epochs[group_id, member_id] = max(epoch, before)
