"""Tells from the statuses what the nodes did while no write succeeded. One bug gives the same stall after any fault."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from enum import StrEnum
from typing import Final

from seatrial.checkers.problems import MAJORITY_STALLS, NO_RECOVERY
from seatrial.history import StatusSample

STALLS: Final = (MAJORITY_STALLS, NO_RECOVERY)
TERMS_OF_FAILED_ELECTIONS: Final = 3  # One election that succeeds late gives two.


class Stall(StrEnum):
    """The ways in which a cluster stays without a leader. A leader that commits nothing can have too many causes."""

    FAILED_ELECTIONS = "failed elections"
    NO_ELECTION = "no election"

    def describe(self) -> str:
        if self is Stall.FAILED_ELECTIONS:
            return "meanwhile the nodes kept raising their terms, so no election gave a leader that lasted"
        return "meanwhile no node reported that it leads, and none raised its term"


def stall_between(begin_ns: int, end_ns: int, statuses: Sequence[StatusSample]) -> Stall | None:
    """Return what the second half of a stall looked like, or None if the statuses show neither way."""
    middle_ns = (begin_ns + end_ns) // 2
    samples = [one for one in statuses if middle_ns <= one.time_ns < end_ns and one.term is not None]
    if len({sample.group for sample in samples}) != 1:
        return None
    terms_by_node: defaultdict[int, set[int | None]] = defaultdict(set)
    for sample in samples:
        terms_by_node[sample.node].add(sample.term)
    # A single node that is cut off campaigns in vain in a sound cluster too.
    campaigning = [node for node, terms in terms_by_node.items() if len(terms) >= TERMS_OF_FAILED_ELECTIONS]
    if 2 * len(campaigning) > len(terms_by_node):
        return Stall.FAILED_ELECTIONS
    has_constant_terms = all(len(terms) == 1 for terms in terms_by_node.values())
    tells_leader = any(sample.role == "leader" for sample in statuses)
    has_leader = any(sample.role == "leader" for sample in samples)
    return Stall.NO_ELECTION if has_constant_terms and tells_leader and not has_leader else None
