"""The members of a cluster at one moment, and the majorities that they form.

A running cluster holds the current value as `Cluster.membership`. Each fault event records it, for the checkers.

Invariant: a change whose outcome is unknown counts both ways, so a majority is one with and without that node.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from enum import Enum, auto


class Standing(Enum):
    """The relation of one node to the cluster."""

    VOTER = auto()
    UNDECIDED = auto()  # A change of this node has been requested, and may or may not have taken effect.
    LEARNER = auto()  # It receives the log, but counts for no majority.
    REMOVED = auto()


@dataclass(frozen=True, slots=True)
class Membership:
    """The nodes of a cluster by their `Standing`, each in ascending order."""

    voters: tuple[int, ...]
    undecided: tuple[int, ...] = ()
    learners: tuple[int, ...] = ()
    removed: tuple[int, ...] = ()

    @property
    def replicas(self) -> tuple[int, ...]:
        """The nodes that are known to be members. They must catch up, and their states must agree."""
        return tuple(sorted((*self.voters, *self.learners)))

    @property
    def possible_voters(self) -> tuple[int, ...]:
        return tuple(sorted((*self.voters, *self.undecided)))

    @property
    def spare_voters(self) -> int:
        """The number of voters that may be away while the others are a majority. It is 0 for one or two voters."""
        return (len(self.voters) - 1) // 2

    def is_majority(self, nodes: Collection[int]) -> bool:
        """Return whether these nodes are a majority, whatever the outcome of the undecided changes is."""
        present = sum(voter in nodes for voter in self.voters)
        # The worst outcome makes voters of exactly those undecided nodes that are absent.
        absent = sum(node not in nodes for node in self.possible_voters)
        return present > absent

    def can_spare(self, nodes: Collection[int]) -> bool:
        """Return whether the other nodes are a majority while these are away."""
        return self.is_majority([node for node in self.possible_voters if node not in nodes])

    def standing_of(self, node: int) -> Standing:
        return next((standing for standing, nodes in self._by_standing().items() if node in nodes), Standing.REMOVED)

    def changed(self, node: int, standing: Standing) -> Membership:
        """Return the membership in which one node has a new standing."""
        groups = {other: set(nodes) - {node} for other, nodes in self._by_standing().items()}
        groups[standing].add(node)
        return Membership(*(tuple(sorted(nodes)) for nodes in groups.values()))

    def describe(self) -> str:
        """Return a phrase such as "members 1, 2 and perhaps 3"."""
        text = f"members {_listed(self.voters)}"
        if self.undecided:
            text += f" and perhaps {_listed(self.undecided)}"
        if self.learners:
            text += f", with the learner {_listed(self.learners)}"
        return text

    def _by_standing(self) -> dict[Standing, tuple[int, ...]]:
        return dict(zip(Standing, (self.voters, self.undecided, self.learners, self.removed), strict=True))


def _listed(nodes: Iterable[int]) -> str:
    return ", ".join(map(str, nodes))
