"""The entries of a record that say what a test has caused or announced. A trial has none."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from typing import NamedTuple

from seatrial.checkers.base import Validity, Verdict
from seatrial.harness.cluster.errors import NodeExited


class Incarnation(NamedTuple):
    """The life of a node from one start to its exit."""

    node: int
    number: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Expectations:
    """The events that are no fault of the system, because the test accounts for them.

    Attributes:
        exiting_nodes: The nodes that may exit at any time.
        exit_statuses: The statuses of a running node's exit that the test may have caused by a request or a signal.
        failed_starts: The incarnations whose start has raised an error in the test.
        restarted: The incarnations that had exited when the test started their node again.
        examined: The exits that the test has looked at.
        replicas_may_differ: Whether the test has left the replicas faulty or busy, so that they may not be comparable.
    """

    exiting_nodes: Collection[int] = ()
    exit_statuses: Collection[int] = ()
    failed_starts: Collection[Incarnation] = ()
    restarted: Collection[Incarnation] = ()
    examined: Collection[NodeExited] = ()
    replicas_may_differ: bool = False

    def explains(self, exited: NodeExited) -> bool:
        """Return whether the test accounts for this exit."""
        if exited.node in self.exiting_nodes or exited in self.examined:
            return True
        if exited.stopping:  # The test has asked for an orderly exit, and takes this for one.
            return False
        incarnation = (exited.node, exited.incarnation)
        if exited.starting:
            return incarnation in self.failed_starts
        return exited.exit_status in self.exit_statuses or incarnation in self.restarted

    def review(self, verdict: Verdict) -> Verdict:
        """Return a verdict on the cluster's state, or "not checked" if the test has kept it from being decided."""
        if self.replicas_may_differ and verdict.validity is Validity.UNKNOWN:
            return Verdict.skipped(verdict.checker, verdict.reason)
        return verdict
