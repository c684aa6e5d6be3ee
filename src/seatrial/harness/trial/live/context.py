"""The things that every live check of a run works with, and the states of the run that prevent a check."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto

from seatrial.checkers.catch_up import STUCK_S
from seatrial.checkers.stops import StopKind
from seatrial.env import Rng
from seatrial.fault_traits import Trait
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.faults.membership import NOT_REMOVED
from seatrial.harness.trial.judge.recovery import LONGER_WAIT, next_steps
from seatrial.harness.trial.judge.rounds import ENDED_EARLY
from seatrial.harness.trial.live.audit import auditable
from seatrial.harness.trial.live.collected import Collected
from seatrial.harness.trial.live.status_poller import StatusPoll
from seatrial.harness.workloads.base import Endpoint, Workload
from seatrial.history import FaultEvent
from seatrial.text.plain_words import FAULT_GROUPS

# The timeout for final reads and statuses in a run that has already failed, whose cluster may never respond.
AFTER_FAILURE_S = 10.0
LAST_LOOK_S = 1.0  # the wait for replicas that have already had their time
STUCK_MARGIN_S = 3.0  # An unchanged status is recorded only every few seconds.
# The threads are also looked at this long after an outage is established, to see whether those at a lock move on.
LATER_STACKS_S = (0.7, 1.9)
NO_FAULT = "the start of the load"


class Nothing(Enum):
    """The result of a check that turns out not to apply to the run."""

    TO_EXAMINE = auto()


@dataclass(kw_only=True)
class RunContext:
    """A running cluster with its workloads and its record.

    Attributes:
        timeout: The seconds that a healed cluster gets to serve requests again, and to converge.
        outage_wait_s: A shorter time after which an outage ends the run, without being proven.
        advice: The words that tell the user how to raise the timeout.
        announce: A function that receives the name of each phase.
        has_waited_for_replicas: Whether the replicas have had the whole timeout while the clients were idle, in vain.
        endpoints: Those of the current voters, to which the checks send their requests.
        all_endpoints: Those of all nodes with which the run began.
    """

    cluster: Cluster
    workloads: Sequence[Workload]
    endpoints: Sequence[Endpoint]
    collected: Collected
    poll: StatusPoll
    rng: Rng
    timeout: float
    outage_wait_s: float | None = None
    advice: str = LONGER_WAIT
    announce: Callable[[str], None] = lambda phase: None
    has_waited_for_replicas: bool = False
    all_endpoints: Sequence[Endpoint] = field(init=False)
    _later_stacks: list[asyncio.TimerHandle] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.all_endpoints = self.endpoints

    @property
    def outage_timeout(self) -> float:
        """The seconds for which the run waits for a cluster that accepts no write. See `stop_if_wait_was_cut`."""
        if self.outage_wait_s and self.outage_wait_s < self.timeout:
            return self.outage_wait_s
        return self.timeout + self.collected.holds_s

    @property
    def shortens_outages(self) -> bool:
        return self.outage_timeout < self.timeout

    def stop_if_wait_was_cut(self) -> None:
        """Record that an outage is not proven, if the `outage_timeout` that has just expired is not the whole wait."""
        if self.shortens_outages:
            text = f"an outage was given {self.outage_timeout:g} s instead of {self.timeout:g} s, so it is not proven"
            self.collected.stop(StopKind.OUTAGE_CUT_SHORT, text)

    def may_be_slow(self) -> bool:
        """Return whether a longer wait than the one that has just ended could help."""
        return self.poll.progress.may_be_slow(self.timeout)

    def advice_if_slow(self) -> str:
        """Return the advice to wait longer if that could help, or else ""."""
        return self.advice if self.may_be_slow() else ""

    def next_steps(self) -> str:
        """Return what the user can do about a wait that has just ended in vain."""
        return next_steps(self.advice_if_slow())

    def timeout_for_statuses(self) -> float:
        """Return the seconds that the statuses get to agree. Stalled replicas get their time only once."""
        if is_cut_short(self):
            return min(LAST_LOOK_S, self.timeout)
        has_had_time = self.has_waited_for_replicas or self.collected.outage
        if not has_had_time or self.may_be_slow():
            return self.timeout
        # The judge calls a replica stuck only if it has been watched for long enough since it last advanced.
        collected = self.collected
        since_ns = max(collected.faults_ns, collected.recovery.since_ns, self.poll.progress.advanced_ns() or 0)
        stalled_s = (collected.recorder.now_ns() - since_ns) / 1e9
        return min(max(LAST_LOOK_S, math.ceil(STUCK_S + STUCK_MARGIN_S - stalled_s)), self.timeout)

    def timeout_for_stale_reads(self) -> float:
        """Return the seconds that reads get to agree. An outage is no part of that, because writes were sent."""
        is_pointless = self.has_waited_for_replicas and not self.may_be_slow()
        return min(LAST_LOOK_S, self.timeout) if is_pointless else self.timeout

    def follow_members(self, event: FaultEvent) -> None:
        """Address the checks to the current voters, and discard the reads of a node that a fault is removing."""
        if not self.cluster.standings:
            return
        voters = self.cluster.membership.voters
        self.endpoints = [endpoint for endpoint in self.all_endpoints if endpoint.id in voters]
        self.collected.recovery.outsiders = set(self.cluster.nodes) - set(voters)
        if event.has(Trait.CHANGES_MEMBERS) and self.cluster.driver.removed_nodes != "refusing":
            leaving = self.collected.recorder.leaving
            if event.type == "inject" and not event.has(Trait.ERASES_DATA):
                leaving.update(event.targets)
            elif NOT_REMOVED not in (event.evidence or {}):
                leaving.difference_update(event.targets)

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
        healed = [event for event in self.collected.faults if event.type == "heal"]
        if not healed:
            return NO_FAULT
        last = healed[-1]
        return f"the {FAULT_GROUPS[last.fault]}" if last.fault in FAULT_GROUPS else f"the fault '{last.description}'"

    def after_last_fault(self) -> str:
        """Return a phrase that can end a sentence about the healed cluster, with a space before it, or else ""."""
        return "" if self.last_fault() == NO_FAULT else f" after {self.last_fault()}"

    def has_ever_written(self) -> bool:
        has_writers = any(workload.registers.writers for workload in auditable(self.workloads))
        return has_writers or self.collected.activity.has_written

    def note_outage(self, outage: str) -> None:
        """Record that the healed cluster refuses writes, unless it has never accepted any. The first outage is kept."""
        if not self.collected.outage and self.has_ever_written():
            self.collected.note_outage(outage)
            self._record_stacks()

    def _record_stacks(self) -> None:
        self.cluster.record_stacks()
        if self.cluster.has_engine:  # No other environment can record them.
            call_later = asyncio.get_running_loop().call_later
            self._later_stacks = [call_later(delay_s, self.cluster.record_stacks) for delay_s in LATER_STACKS_S]

    async def await_stacks(self) -> None:
        """Wait until the threads have been looked at for the last time, if there was an outage."""
        now = asyncio.get_running_loop().time
        while self._later_stacks and now() <= self._later_stacks[-1].when():
            await asyncio.sleep(LATER_STACKS_S[0])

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


def is_cut_short(run: RunContext) -> bool:
    return bool(run.collected.stops_of(StopKind.OUTAGE_CUT_SHORT))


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
