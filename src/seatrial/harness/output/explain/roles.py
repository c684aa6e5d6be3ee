"""Finds the role that the nodes behind a group of operations had in common."""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Final

from seatrial.harness.cluster.status import UP
from seatrial.harness.output.explain.affected import Affected
from seatrial.history import StatusSample

LEADER: Final = "leader"
DEPOSED: Final = "a deposed leader"
# An unchanged status is recorded again only after 2 s.
STATUS_AGE_NS_MAX: Final = 2_500_000_000


class Roles:
    """The roles that the nodes reported over time."""

    def __init__(self, statuses: Iterable[StatusSample]) -> None:
        self._samples: dict[str, dict[int | None, list[StatusSample]]] = defaultdict(lambda: defaultdict(list))
        for sample in statuses:
            if sample.role is not None:
                self._samples[sample.group][sample.node].append(sample)

    def common_to(self, operations: Sequence[Affected]) -> str | None:
        """Return the one role that the nodes had while they served these operations, in all replication groups.

        Return None if the roles differ or one is unknown. A mix of current and deposed leaders counts as the leader.
        """
        roles: set[str | None] = set()
        for operation in operations:
            its_roles = self._roles_during(operation)
            if not its_roles:
                return None
            roles.update(its_roles)
        if UP in roles:  # This role only means that the system reports no roles.
            return None
        if roles == {LEADER, DEPOSED}:
            return LEADER
        return roles.pop() if len(roles) == 1 else None

    def _roles_during(self, operation: Affected) -> list[str | None]:
        """Return the known roles of an operation's node, one for each group."""
        roles = (self._role_in(group, operation) for group in self._samples)
        return [role for role in roles if role is not None]

    def _role_in(self, group: str, operation: Affected) -> str | None:
        """Return the role of an operation's node in a group while the operation ran, or None if that is unclear."""
        response_ns = operation.response.time_ns
        during, next_status = self._statuses_around(group, operation)
        as_leader = [status for status in during if status.role == LEADER]
        if as_leader and self._has_successor(as_leader[-1], response_ns):
            # The node was deposed. If it was then elected again, that may have happened before the response.
            was_reelected = next_status is not None and self._is_later_leader(next_status, as_leader[-1])
            return None if was_reelected else DEPOSED
        if not during or during[-1].time_ns < response_ns - STATUS_AGE_NS_MAX:  # No status is recent enough.
            return None
        role = during[-1].role
        became_leader = role != LEADER and next_status is not None and next_status.role == LEADER
        return None if became_leader else role  # The election may have been before or after the response.

    def _statuses_around(self, group: str, operation: Affected) -> tuple[list[StatusSample], StatusSample | None]:
        """Return the statuses of an operation's node while the operation ran, and its next status if there is one.

        The list begins with the last status before the request, which was still current then.
        """
        samples = self._samples[group].get(operation.node, [])
        last_before_request = max(0, _count_until(samples, operation.request.time_ns) - 1)
        first_after_response = _count_until(samples, operation.response.time_ns)
        next_status = samples[first_after_response] if first_after_response < len(samples) else None
        return samples[last_before_request:first_after_response], next_status

    def _has_successor(self, leader: StatusSample, until_ns: int) -> bool:
        """Return whether another node had claimed to lead a later term by that time."""
        for node, samples in self._samples[leader.group].items():
            count = _count_until(samples, until_ns)
            if node != leader.node and count and self._is_later_leader(samples[count - 1], leader):
                return True
        return False

    def _is_later_leader(self, other: StatusSample, leader: StatusSample) -> bool:
        """Return whether `other` is the status of a leader that was elected after `leader`."""
        if other.role != LEADER:
            return False
        if other.term is not None and leader.term is not None:
            return other.term > leader.term
        # Without terms, the node that began to lead later counts as the later leader.
        return self._leading_since_ns(other) > self._leading_since_ns(leader)

    def _leading_since_ns(self, leader: StatusSample) -> int:
        """Return the time since which a leader's statuses have shown it as the leader without a break."""
        samples = self._samples[leader.group][leader.node]
        position = _count_until(samples, leader.time_ns) - 1
        while position > 0 and samples[position - 1].role == LEADER:
            position -= 1
        return samples[position].time_ns


def _count_until(samples: Sequence[StatusSample], time_ns: int) -> int:
    return bisect_right(samples, time_ns, key=lambda sample: sample.time_ns)
