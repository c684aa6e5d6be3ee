"""The things that every live check of a run works with, and the states of the run that prevent a check."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import Enum, auto

from seatrial.checkers.stops import StopKind
from seatrial.env import Rng
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.trial.judge.recovery import LONGER_WAIT
from seatrial.harness.trial.judge.rounds import ENDED_EARLY
from seatrial.harness.trial.live.audit import auditable
from seatrial.harness.trial.live.collected import Collected
from seatrial.harness.trial.live.status_poller import StatusPoll
from seatrial.harness.workloads.base import Endpoint, Workload

# The timeout for final reads and statuses in a run that has already failed, whose cluster may never respond.
AFTER_FAILURE_S = 10.0
NO_FAULT = "the start of the load"


class Nothing(Enum):
    """The result of a check that turns out not to apply to the run."""

    TO_EXAMINE = auto()


@dataclass(kw_only=True)
class RunContext:
    """A running cluster with its workloads and its record.

    Attributes:
        timeout: The seconds that a healed cluster gets to serve requests again, and to converge.
        advice: The words that tell the user how to raise the timeout.
        announce: A function that receives the name of each phase.
    """

    cluster: Cluster
    workloads: Sequence[Workload]
    endpoints: Sequence[Endpoint]
    collected: Collected
    poll: StatusPoll
    rng: Rng
    timeout: float
    advice: str = LONGER_WAIT
    announce: Callable[[str], None] = lambda phase: None

    def is_healed(self) -> bool:
        """Return whether no fault is active, and the nodes that the clients address are the running members."""
        addressed = {endpoint.id for endpoint in self.endpoints}
        return not self.collected.active and addressed <= set(self.cluster.running())

    def seconds_since_heal(self) -> float:
        """Return for how long the cluster has been healed and all nodes have run, or 0 if it is not.

        Without any fault, that time counts only once final reads have gone unanswered.
        """
        collected = self.collected
        is_left_faulty = any((event.evidence or {}).get("undo_failed") for event in collected.faults)
        has_cause_to_look = collected.recovery.since_ns or collected.stops_of(StopKind.READS_UNANSWERED)
        if is_left_faulty or not (has_cause_to_look and self.is_healed()):
            return 0
        return (collected.recorder.now_ns() - collected.recovery.since_ns) / 1e9

    def last_fault(self) -> str:
        healed = [event.description for event in self.collected.faults if event.type == "heal"]
        return f"the fault '{healed[-1]}'" if healed else NO_FAULT

    def after_last_fault(self) -> str:
        """Return a phrase that can end a sentence about the healed cluster, with a space before it, or else ""."""
        return "" if self.last_fault() == NO_FAULT else f" after {self.last_fault()}"

    def note_outage(self, outage: str) -> None:
        """Record that the healed cluster refuses writes, unless it has never accepted any. The first outage is kept."""
        if self.collected.outage:
            return
        has_written = any(workload.registers.writers for workload in auditable(self.workloads))
        if has_written or self.collected.activity.has_written:
            self.collected.note_outage(outage)
            self.cluster.record_stacks()

    def stop_at_outage(self, outage: str) -> None:
        """End the run early, because the healed cluster does not serve requests. `outage` describes that."""
        self.collected.stop(StopKind.OUTAGE, outage)
        self.note_outage(outage)


# Returns why a check cannot be made now, as a clause that can follow "because", or "" if it can.
Obstacle = Callable[[RunContext], str]


def stopped(run: RunContext) -> str:
    return ENDED_EARLY if run.collected.stops else ""


def node_lost(run: RunContext) -> str:
    return "a node had crashed" if run.collected.lost_nodes() else ""


def broken(run: RunContext) -> str:
    """Object if the run has already failed, or a node has crashed or does not start."""
    if reason := stopped(run) or node_lost(run):
        return reason
    return "a node was still starting" if run.cluster.overdue_nodes() else ""


def not_healed(run: RunContext) -> str:
    return "" if run.is_healed() else "a fault was still active or a node was down"


def not_serving(run: RunContext) -> str:
    return "the cluster did not serve requests" if run.collected.outage else ""


def not_recovered(run: RunContext) -> str:
    return "the load had not recovered" if run.collected.recovery.missing() else ""


def replicas_differ(run: RunContext) -> str:
    return ENDED_EARLY if run.collected.have_replicas_differed else ""
