"""The entries of a record that say what a test has caused or announced. A trial has none."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from seatrial.checkers.base import Validity, Verdict
from seatrial.harness.cluster.errors import NodeExited


@dataclass(frozen=True, slots=True, kw_only=True)
class Expectations:
    """The events that are no fault of the system, because the test accounts for them.

    Attributes:
        exiting_nodes: The nodes whose exits the test has announced.
        provoked: The exits of nodes that were under a fault, damaged or removed. None of that explains a segfault.
        replicas_may_differ: Whether the test has left the replicas faulty or busy, so that they may not be comparable.
    """

    exiting_nodes: Collection[int] = ()
    provoked: Collection[NodeExited] = ()
    replicas_may_differ: bool = False

    def explains(self, exited: NodeExited) -> bool:
        """Return whether the test accounts for this exit."""
        return exited.node in self.exiting_nodes or (exited in self.provoked and not exited.is_segfault)

    def review(self, verdict: Verdict) -> Verdict:
        """Return a verdict on the cluster's state, or "not checked" if the test has kept it from being decided."""
        if self.replicas_may_differ and verdict.validity is Validity.UNKNOWN:
            return Verdict.skipped(verdict.checker, verdict.reason)
        return verdict
