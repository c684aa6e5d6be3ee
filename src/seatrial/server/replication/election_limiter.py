"""Limit how many groups on one node campaign at the same time.

Each vote costs a sync of the group's log, so a thousand concurrent elections would exceed their own timeouts and never
finish. The right limit depends on the disks of all voters and on their other load, and the only signal is a candidate
whose votes arrive too late. The limit therefore adapts like TCP's congestion window. It grows by one for each election
won, and is halved when a candidate times out. Timeouts of elections that started before the previous halving are
ignored, because they have the same cause.

Invariant: a group that times out gives up its slot and queues again, so groups that cannot win never block those that
can. It remains a candidate meanwhile and may still win.
"""

from __future__ import annotations

from typing import Final

from seatrial.marks import reached
from seatrial.server.raft.ids import GroupId
from seatrial.server.raft.roles import Role

CAMPAIGNS_MAX: Final = 32
CAMPAIGNS_MIN: Final = 2
CAMPAIGNS_FIRST: Final = 8


class ElectionLimiter:
    """The elections in progress on one node, and the limit on their number."""

    def __init__(self) -> None:
        self.limit = CAMPAIGNS_FIRST
        self._under_way: dict[GroupId, int] = {}  # maps to the election's sequence number
        self._begun = 0
        self._begun_before_halving = 0

    def __len__(self) -> int:
        return len(self._under_way)

    @property
    def room(self) -> int:
        """The number of additional groups that may campaign now."""
        return max(self.limit - len(self._under_way), 0)

    @property
    def has_room(self) -> bool:
        """Whether another group may campaign now."""
        return len(self._under_way) < self.limit

    def record_role(self, group: GroupId, role: int) -> None:
        if role in (Role.PRE_CANDIDATE, Role.CANDIDATE):
            if group not in self._under_way:
                self._under_way[group] = self._begun
                self._begun += 1
        elif self._under_way.pop(group, None) is not None and role == Role.LEADER:
            self.limit = min(self.limit + 1, CAMPAIGNS_MAX)

    def ran_out_of_time(self, group: GroupId, role: int) -> bool:
        """Handle a group's election timeout, and return whether the group was campaigning.

        If it was, it stops counting towards the limit on concurrent elections. The timeout of a candidate may also
        halve that limit.
        """
        number = self._under_way.pop(group, None)
        if number is None:
            return False
        # A pre-candidate writes nothing, so its timeout means unreachable peers rather than slow disks.
        if role == Role.CANDIDATE and number >= self._begun_before_halving:
            reached("fewer groups stood for election at once because votes took too long")
            self._begun_before_halving = self._begun
            self.limit = max(self.limit // 2, CAMPAIGNS_MIN)
        return True

    def remove_group(self, group: GroupId) -> None:
        """Release the slot of a closed group."""
        self._under_way.pop(group, None)
