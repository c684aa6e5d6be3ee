"""Follows whether the replicas still make progress, which decides whether waiting longer for them could help."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from seatrial.history import StatusSample

RECENT_SHARE: Final = 0.5  # Progress counts if it was made in this last part of a wait.
ROLES: Final = ("leader", "follower", "candidate")


@dataclass(slots=True)
class _Position:
    """The applied index of a replica, or else its digest, and the time at which that last changed."""

    value: int | str
    changed_ns: int | None = None


class ReplicaProgress:
    """The positions that the nodes have reported so far."""

    def __init__(self, statuses: Iterable[StatusSample] = ()) -> None:
        self._positions: dict[tuple[str, int], _Position] = {}  # by group and node
        self._has_roles = False
        self._newest_ns = 0
        for sample in statuses:
            self.add(sample)

    def add(self, sample: StatusSample) -> None:
        """Take the next status."""
        self._newest_ns = max(self._newest_ns, sample.time_ns)
        self._has_roles |= sample.role in ROLES
        value = sample.digest if sample.last_applied is None else sample.last_applied
        if value is None:
            return
        position = self._positions.setdefault((sample.group, sample.node), _Position(value))
        if position.value != value:
            position.value, position.changed_ns = value, sample.time_ns

    def may_be_slow(self, waited_s: float) -> bool:
        """Return whether the wait that has just ended may only have been too short.

        That is so if the awaited replicas have recently advanced. It cannot be ruled out if the nodes report neither
        roles nor positions.
        """
        if not (self._positions or self._has_roles):
            return True
        advanced_ns = self.advanced_ns()
        return advanced_ns is not None and advanced_ns >= self._newest_ns - RECENT_SHARE * waited_s * 1e9

    def advanced_ns(self) -> int | None:
        """Return when a replica that is behind last advanced, or any replica if none is behind."""
        awaited = self._lagging() or self._positions.values()
        return max((position.changed_ns for position in awaited if position.changed_ns is not None), default=None)

    def _lagging(self) -> list[_Position]:
        """Return the positions that are below the highest applied index of their group."""
        highest: dict[str, int] = {}
        for (group, _), position in self._positions.items():
            if isinstance(position.value, int):
                highest[group] = max(highest.get(group, 0), position.value)
        return [
            position
            for (group, _), position in self._positions.items()
            if isinstance(position.value, int) and position.value < highest[group]
        ]
