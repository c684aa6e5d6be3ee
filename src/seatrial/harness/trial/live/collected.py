"""The state of a run in progress, which its phases share."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any

from seatrial.harness.cluster.errors import NodeExited
from seatrial.harness.trial.judge.conditions import Claims
from seatrial.harness.trial.live.activity import Activity
from seatrial.harness.trial.live.recovery import Recovery
from seatrial.harness.workloads.load import LoadShape
from seatrial.harness.workloads.recorder import Recorder
from seatrial.history import FaultEvent, Standstill, StatusSample

if TYPE_CHECKING:
    from seatrial.harness.trial.live.crash_watch import CrashWatch


@dataclass(slots=True, kw_only=True)
class Collected:
    """The records collected while the cluster runs."""

    recorder: Recorder
    statuses: list[StatusSample] = field(default_factory=list)
    faults: list[FaultEvent] = field(default_factory=list)
    standstills: list[Standstill] = field(default_factory=list)
    unfinished: list[str] = field(default_factory=list)
    crashes: list[NodeExited] = field(default_factory=list)
    watch: CrashWatch | None = None  # Only a run on real processes has one.
    shape: LoadShape = field(default_factory=LoadShape)
    recovery: Recovery = field(default_factory=Recovery)
    activity: Activity = field(default_factory=Activity)
    observed: Claims | None = None  # the results of the probes and the audit
    in_files: bool = False  # the history and the statuses must be read from the run directory
    diverged: bool = False  # whether the replicas have already had their time to converge, and did not
    unanswered: str = ""  # the entry of `unfinished` on final reads that got no response, if there is one
    violated: bool = False  # whether a violation ended the run
    faults_ns: int = 0  # when the fault phase ended
    active: dict[int, str] = field(default_factory=dict)  # the currently active faults
    enough: asyncio.Event = field(default_factory=asyncio.Event)  # Setting it ends the fault phase.

    @property
    def outage(self) -> str:
        """The sentence on what the healed cluster never served again, or ""."""
        return self.observed.outage if self.observed else ""

    def observe(self, **facts: Any) -> None:
        """Set these fields of `observed`, and keep the others."""
        self.observed = replace(self.observed or Claims(), **facts)

    def give_up(self, reason: str) -> None:
        """End the fault phase early, which leaves the run incomplete."""
        if not self.enough.is_set():
            self.unfinished.append(f"ended after {self.recorder.now_ns() / 1e9:.1f} s, because {reason}")
            self.enough.set()

    def lost_nodes(self) -> list[int]:
        """Return the nodes that have crashed and stay down."""
        return [] if self.watch is None else self.watch.lost_nodes()
