"""Asks for requests at the moments of a storm at which they can show most: when the leadership changes hands.

A leader that is cut off gets a write, which it cannot commit. A new leader is read, and in some storms written at once.
Its first acknowledged write is read from the former leader. A steady load would rarely hit these moments.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum, auto
from typing import NamedTuple

from seatrial.fault_traits import Trait
from seatrial.history import FaultEvent


class Need(Enum):
    WRITE = auto()
    STRANDED_WRITE = auto()  # one that the node probably cannot commit
    READ_OF_STRANDED = auto()  # of the node's last such write, or else of the last acknowledged one
    READ_OF_ACKNOWLEDGED = auto()


class Errand(NamedTuple):
    """A request that a spare client sends at once."""

    need: Need
    node: int


class Handovers:
    """Follows the leadership, and passes errands to its `listeners` while a storm `is_active`."""

    def __init__(self) -> None:
        self.listeners: list[Callable[[Errand], None]] = []
        self.is_active = False
        self.writes_at_election = False
        self.leader: int | None = None
        self._has_seen_election = False
        self._former: int | None = None  # until its successor has acknowledged a write

    def on_fault(self, event: FaultEvent) -> None:
        leaves_running = event.has(Trait.CUTS_LINKS) or event.has(Trait.FREEZES_PROCESS)
        if event.type == "inject" and leaves_running and self.leader in event.targets:
            self._ask(Need.STRANDED_WRITE, self.leader)

    def on_election(self, leader: int | None) -> None:
        self._has_seen_election = True
        self._former, self.leader = self.leader, leader
        self._ask(Need.READ_OF_STRANDED, leader)
        if self.writes_at_election:
            self._ask(Need.WRITE, leader)

    def on_commit(self, node: int | None) -> None:
        if not self._has_seen_election:  # Without a status, the node that serves stands for the leader.
            self.leader = node
        if self._former not in (None, node):
            self._ask(Need.READ_OF_ACKNOWLEDGED, self._former)
            self._former = None

    def _ask(self, need: Need, node: int | None) -> None:
        if not self.is_active or node is None:
            return
        for listener in self.listeners:
            listener(Errand(need, node))
