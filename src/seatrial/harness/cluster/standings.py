"""The one record of which nodes of a running cluster are its members."""

from __future__ import annotations

from abc import ABC, abstractmethod
from functools import cached_property

from seatrial.membership import Membership, Standing


class Standings(ABC):
    """The part of a cluster that knows its members. `nodes` also has those that a fault has removed."""

    nodes: tuple[int, ...]

    @abstractmethod
    def running(self) -> tuple[int, ...]:
        """Return the nodes that are up and not paused."""

    @cached_property
    def standings(self) -> dict[int, Standing]:
        """The standing of each node that a fault has removed or added. Only `faults.membership` changes it."""
        return {}

    @property
    def membership(self) -> Membership:
        """The current members."""
        membership = Membership(tuple(self.nodes))
        for node, standing in self.standings.items():
            if node in self.nodes:
                membership = membership.changed(node, standing)
        return membership

    def is_meant_to_run(self, node: int) -> bool:
        """Return whether a node is started again if it is down. One that has been removed is not."""
        return self.standings.get(node) is not Standing.REMOVED

    def running_members(self) -> tuple[int, ...]:
        """Return the running nodes, without those that have been removed."""
        return tuple(filter(self.is_meant_to_run, self.running()))
