"""The record of a run in progress.

Invariant: only its own methods change it, which `tests/tidy` enforces.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Final

from seatrial.checkers.majority import MajorityRecord
from seatrial.checkers.operations import OperationsRecord
from seatrial.checkers.recovery_audit import AuditRecord
from seatrial.checkers.stops import KEEP_GOING, Stop, StopKind
from seatrial.harness.cluster.errors import NodeExited
from seatrial.harness.trial.judge.conditions import Claims
from seatrial.harness.trial.judge.participation import Participation
from seatrial.harness.trial.judge.recovery import Recovery
from seatrial.harness.trial.judge.rounds import Round
from seatrial.harness.trial.live.activity import Activity
from seatrial.harness.workloads.load import LoadShape
from seatrial.harness.workloads.recorder import Recorder
from seatrial.history import FaultEvent, Standstill, StatusSample
from seatrial.inputs.plugins import BadExtension
from seatrial.text.plain_words import fault_description

if TYPE_CHECKING:
    from seatrial.harness.trial.live.crash_watch import CrashWatch

AFTER_HARM_S: Final = 4.0  # for each remaining check of a run that is ending


@dataclass(slots=True, kw_only=True, repr=False)  # asyncio formats the result of its main task, however large.
class Collected:
    """The records collected while the cluster runs."""

    recorder: Recorder
    statuses: list[StatusSample] = field(default_factory=list)
    faults: list[FaultEvent] = field(default_factory=list)
    standstills: list[Standstill] = field(default_factory=list)
    stops: list[Stop] = field(default_factory=list)
    episode_rounds: list[Round] = field(default_factory=list)
    final_round: Round | None = None
    crashes: list[NodeExited] = field(default_factory=list)
    watch: CrashWatch | None = None  # Only a run on real processes has one.
    shape: LoadShape = field(default_factory=LoadShape)
    recovery: Recovery = field(default_factory=Recovery)
    activity: Activity = field(default_factory=Activity)
    observed: Claims | None = None  # the results of the probes and the audit
    in_files: bool = False  # the history and the statuses must be read from the run directory
    faults_ns: int = 0  # when the fault phase ended
    holds_s: float = 0  # for how long threads may still be held once writes stall, which no timeout counts
    active: dict[int, str] = field(default_factory=dict)  # the currently active faults, in words
    stop_faults: asyncio.Event = field(default_factory=asyncio.Event)  # Setting it ends the fault phase.
    ends_at_harm: bool = False  # whether the run ends as soon as its record proves harm
    has_violation: bool = False
    _check_timeout: asyncio.Timeout | None = None  # that of the check in progress

    # -- stops

    def add_stop(self, kind: StopKind, text: str) -> None:
        """Record that the run is incomplete, but let its faults and its load continue."""
        stop = Stop(kind, text, tuple(self.lost_nodes()))
        if stop not in self.stops:
            self.stops.append(stop)
        self._limit_check()

    def stop(self, kind: StopKind, text: str) -> None:
        """Record that the run is incomplete, and end its fault phase."""
        self.add_stop(kind, text)
        self.stop_faults.set()

    def give_up(self, kind: StopKind, reason: str) -> None:
        """Stop the run with a note of the time, unless it has been stopped already."""
        if not (self.stops and self.stop_faults.is_set()):
            self.stop(kind, f"ended after {self.recorder.now_ns() / 1e9:.1f} s, because {reason}")

    @contextmanager
    def stopping_at_bad_extension(self) -> Iterator[None]:
        """Turn an error in the user's code into a stop."""
        try:
            yield
        except BadExtension as error:
            self.stop(StopKind.BAD_EXTENSION, str(error))

    def withdraw(self, *kinds: StopKind) -> None:
        """Forget the stops of these kinds, because their checks will be repeated. The outage goes with the last one."""
        if not self.stops_of(*kinds):
            return
        self.stops = [stop for stop in self.stops if stop.kind not in kinds]
        if self.stops:
            return
        self.stop_faults.clear()
        self.faults_ns = 0
        if self.outage:
            self.note_outage("")

    def stops_of(self, *kinds: StopKind) -> list[Stop]:
        return [stop for stop in self.stops if stop.kind in kinds]

    @property
    def have_replicas_differed(self) -> bool:
        """Whether the replicas have already had their time to converge, and did not."""
        return bool(self.stops_of(StopKind.NOT_CONVERGED, StopKind.DIVERGED))

    # -- the end at proven harm

    def note_violation(self, description: str) -> None:
        """End the fault phase if it is still in progress, and leave only a little time for each remaining check."""
        self.has_violation = True
        if not self.stop_faults.is_set():
            seconds = self.recorder.now_ns() / 1e9
            self.stop(StopKind.VIOLATION, f"ended after {seconds:.1f} s with an anomaly ({KEEP_GOING}): {description}")
        self._limit_check()

    @property
    def is_ending(self) -> bool:
        """Whether the run has shown all that it is to show, so that no further wait is worth its time."""
        has_harm = self.has_violation or bool(self.outage)
        return (self.ends_at_harm and has_harm) or bool(self.stops_of(StopKind.OUTAGE_CUT_SHORT))

    @asynccontextmanager
    async def cut_short_if_ending(self, name: str) -> AsyncIterator[None]:
        """Cancel the check with this name once it has run for `AFTER_HARM_S` in a run that `is_ending`."""
        timeout = asyncio.timeout(None)
        try:
            async with timeout:
                self._check_timeout = timeout
                self._limit_check()
                yield
        except TimeoutError:
            if not timeout.expired():
                raise
            text = f"the check '{name}' was cut short after an anomaly ({KEEP_GOING})"
            self.stop(StopKind.CHECK_CUT_SHORT, text)
        finally:
            self._check_timeout = None

    def _limit_check(self) -> None:
        timeout = self._check_timeout
        if timeout is not None and timeout.when() is None and self.is_ending:
            timeout.reschedule(asyncio.get_running_loop().time() + AFTER_HARM_S)

    # -- planned checks and their outcomes

    @property
    def rounds(self) -> list[Round]:
        return [*self.episode_rounds, self.final_round] if self.final_round else [*self.episode_rounds]

    @property
    def is_episode_unchecked(self) -> bool:
        """Whether a check that was planned after the last episode has no outcome."""
        return bool(self.episode_rounds and self.episode_rounds[-1].without_outcome)

    def plan_checks(self, names: Iterable[str], *, is_final: bool) -> None:
        """Begin a round of checks. It replaces the final round or the unfinished round that it repeats."""
        planned = Round(is_final=is_final, planned=list(names))
        if is_final:
            self.final_round = planned
        elif self.is_episode_unchecked:
            self.episode_rounds[-1] = planned
        else:
            self.episode_rounds.append(planned)

    def unplan_check(self, name: str, *, is_final: bool) -> None:
        """Remove a check from the current round, because it has nothing to examine."""
        current = self._current_round(is_final)
        current.planned = [other for other in current.planned if other != name]

    def note_check(self, name: str, *, is_final: bool, skipped_because: str = "") -> None:
        """Record the outcome of a check of the current round."""
        current = self._current_round(is_final)
        if name not in current.planned:
            current.planned.append(name)
        if skipped_because:
            current.skipped[name] = skipped_because
        else:
            current.made.append(name)

    def _current_round(self, is_final: bool) -> Round:
        current = self.final_round if is_final else self.episode_rounds[-1]
        assert current is not None
        return current

    # -- observations

    @property
    def outage(self) -> str:
        """The sentence on what the healed cluster never served again, or ""."""
        return self._claims.outage

    @property
    def majority(self) -> MajorityRecord | None:
        """The faults during which a majority must serve, if there have been any."""
        return self._claims.majority

    @property
    def _claims(self) -> Claims:
        return self.observed or Claims()

    def note_outage(self, outage: str) -> None:
        self.observed = replace(self._claims, outage=outage)
        self._limit_check()

    def note_audit(self, record: AuditRecord, *, audited: Sequence[str] = ()) -> None:
        """Record the audit's observations so far. `audited` names the workloads whose keys it has overwritten."""
        self.observed = replace(self._claims, audit_record=record, audited=audited or self._claims.audited)

    def note_operations(self, record: OperationsRecord) -> None:
        self.observed = replace(self._claims, operations=record)

    def note_holds(self, seconds: float) -> None:
        self.holds_s = seconds

    def note_majority(self, record: MajorityRecord) -> None:
        self.observed = replace(self._claims, majority=record)

    def note_whole_read(self, client: int) -> None:
        self.observed = replace(self._claims, whole_reads=(*self._claims.whole_reads, client))

    def note_probes(self, probed: Claims) -> None:
        self.observed = replace(
            self._claims,
            bypasses=probed.bypasses,
            unserved=probed.unserved,
            pauses=probed.pauses,
            unreached_files=probed.unreached_files,
            unchecked_files=probed.unchecked_files,
        )

    def note_participation(self, participation: Participation | None) -> None:
        if participation is not None:
            self.observed = replace(self._claims, participation=participation)

    def note_audited_workloads(self, names: Sequence[str]) -> None:
        self.recovery.audited = names

    def note_fault(self, event: FaultEvent) -> None:
        self.faults.append(event)
        self.activity.on_fault(event)
        if event.type == "inject":
            self.active[event.id] = fault_description(event.fault, event.description)
            self.recovery.first_fault_ns = self.recovery.first_fault_ns or event.time_ns
            return
        self.active.pop(event.id, None)
        if event.type == "heal":
            self.recovery.since_ns = event.time_ns

    def note_end_of_faults(self, time_ns: int) -> None:
        """Record when the fault phase ended, unless that is known already."""
        self.faults_ns = self.faults_ns or time_ns

    def note_standstill(self, standstill: Standstill) -> None:
        self.standstills.append(standstill)

    def note_crashes(self, crashes: Iterable[NodeExited]) -> None:
        self.crashes.extend(crashes)

    def write_off(self, nodes: Iterable[int]) -> None:
        """Count these nodes as lost, because they run but have never become ready."""
        if self.watch is not None:
            self.watch.written_off.update(nodes)

    def lost_nodes(self) -> list[int]:
        """Return the nodes that have crashed and stay down."""
        return [] if self.watch is None else self.watch.lost_nodes()
