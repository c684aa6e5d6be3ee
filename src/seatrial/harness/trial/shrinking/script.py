"""The faults that a run has injected, as a script from which any part can be planned again.

A storm's fault is tied to its cue and to the role of its node, so it keeps its meaning under another seed.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from itertools import groupby
from typing import Final

import msgspec
from msgspec import structs

from seatrial.fault_traits import Trait
from seatrial.harness.cluster.cues import CueKind
from seatrial.harness.faults.episodes import FAILOVERS, PAUSE_US, end_us
from seatrial.harness.faults.generators.plain import PROMOTION
from seatrial.harness.faults.generators.storm_patterns import only_slows_down
from seatrial.harness.faults.network import Isolate
from seatrial.harness.faults.plan import FaultPlan, Load, PlannedFault
from seatrial.harness.faults.process import Kill
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.rounds import Rounds
from seatrial.harness.faults.storm import Aim, Step, Storm, Struck
from seatrial.harness.faults.targets import Target
from seatrial.harness.faults.upgrades import Upgrade
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.planned import latest_end_us, with_plan
from seatrial.history import FaultEvent

RANDOM_TARGETS: Final = (Target.ONE, Target.MINORITY, Target.HALF, Target.MAJORITY, Target.TRIGGER)
PAUSE_US_MAX: Final = 2_000_000  # before the first fault, and between two
STEADY_RATE: Final = 50.0
LOADS: Final = (0.1, 10.0)
# These times are in failover times.
FEW_MESSAGES: Final = 0.03
BRIEF_WARM_UP: Final = 0.1
STEADY_WARM_UP_MIN: Final = 0.3
SHORT_GAP: Final = 1.0
LAST_FAULT_MIN: Final = 1.0  # The last fault is cut to this, or to the time for which it lasted.
GAP_MAX: Final = 3.0
ISOLATION: Final = 3.0  # It usually ends earlier, when the next one has cost the majority.
EXTRA_WAIT: Final = 1.5  # A step waits this much longer for its cue than it did in the run.


@dataclass(frozen=True, slots=True, kw_only=True)
class Injected:
    """One fault of a run.

    Attributes:
        number: The position in the plan of the fault, or of its storm.
        struck: The facts about a storm's fault.
        end_ns: The time at which it was healed.
    """

    number: int
    event: FaultEvent
    struck: Struck | None = None
    end_ns: int = 0

    @property
    def ends_a_term(self) -> bool:
        return self.struck is not None and self.struck.ended_term_ms is not None

    @property
    def only_slows_down(self) -> bool:
        return only_slows_down(by_name(self.event.fault))


class TermEnds(Enum):
    """When a script takes a leader out. Elections recur under any seed, but the cue that a fault had may not."""

    AT_OWN_CUES = auto()
    AFTER_SAME_TIME = auto()  # from the election, or else after a commit
    AT_ONCE = auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class Fidelity:
    """The details of a run that a new plan repeats. A shrinker cannot know which of them a failure depends on.

    Attributes:
        nodes: Whether a random target becomes the node that was hit, and a held call the site that was held.
        timetable: Whether a storm's faults have the same times and seats, and ignore their cues and roles.
        term_ends: The moments of the faults that ended a leader's term.
        term_kinds: Whether those faults keep their kinds. Otherwise each isolates the leader, which then still takes
            requests, and loses its messages.
        gaps: Whether a storm's faults keep their distances, instead of taking the first cue that fits.
        ends: Whether each lasts as long as it did, even if the storm ended it early.
        pauses: Whether the omitted faults leave pauses, so that the others come as late as they did.
        bursts: Whether clients that sent only around faults still do. Otherwise they send steadily from the start.
        warm_up: The time under load before the first fault of a storm or of a steady load, in failover times.
        load: The factor of a storm's request rate.
        flood: The writes with which a storm begins, in place of those that the omitted part had. None keeps its own.
    """

    nodes: bool = True
    timetable: bool = False
    term_ends: TermEnds = TermEnds.AT_OWN_CUES
    term_kinds: bool = True
    gaps: bool = True
    ends: bool = False
    pauses: bool = False
    bursts: bool = True
    warm_up: float = BRIEF_WARM_UP
    load: float = 1
    flood: int | None = None


@dataclass(frozen=True, slots=True)
class Script:
    """The faults of a run in their order. `trial` lists its whole plan, and draws no fault from its seed."""

    trial: Trial
    faults: Sequence[Injected]

    @classmethod
    def of(cls, trial: Trial, events: Sequence[FaultEvent], until_ns: int | None = None) -> Script:
        """Read the faults that began until a time. One that the nemesis has repeated gets a new entry in the plan."""
        plan = FaultPlan.from_data(trial.plan).faults
        repetitions: list[PlannedFault] = []
        heals = {event.id: event for event in events if event.type == "heal"}
        faults = []
        storm = 0
        for event in (event for event in events if event.type == "inject"):
            if until_ns is not None and event.time_ns > until_ns:
                break
            end_ns = heals.get(event.id, event).time_ns
            if event.round is not None:  # Rounds count as one fault here. `fewer_rounds` takes them apart.
                continue
            if event.fault == Storm.name:
                storm = event.id
            elif event.id < len(plan):
                faults.append(Injected(number=event.id, event=event, end_ns=end_ns))
            elif event.struck is not None:
                struck = msgspec.convert(event.struck, Struck)
                faults.append(Injected(number=storm, event=event, struck=struck, end_ns=end_ns))
            elif repetition := _repetition(event, end_ns, [*plan, *repetitions]):
                faults.append(Injected(number=len(plan) + len(repetitions), event=event, end_ns=end_ns))
                repetitions.append(repetition)
        return cls(with_plan(trial, FaultPlan((*plan, *repetitions))) if repetitions else trial, faults)

    @property
    def removable(self) -> list[Injected]:
        """The faults that a part may lack. An upgrade's effect lasts, so every part has the upgrades."""
        return [fault for fault in self.faults if fault.event.fault != Upgrade.name]

    @property
    def cuts_links(self) -> bool:
        return any(fault.event.has(Trait.CUTS_LINKS) for fault in self.faults)

    def part(self, kept: Sequence[Injected], fidelity: Fidelity) -> Trial:
        """Return a trial with only some of the removable faults."""
        plan = FaultPlan.from_data(self.trial.plan).faults
        # Half of a promotion leaves the next leader to chance, so its script would fail only under a lucky seed.
        promotions = {plan[one.number].episode for one in kept if plan[one.number].episode_name == PROMOTION}
        optional = [fault for fault in self.removable if plan[fault.number].episode not in promotions]
        omitted = {fault.event.id for fault in optional} - {fault.event.id for fault in kept}
        chosen = [fault for fault in self.faults if fault.event.id not in omitted]
        chosen.sort(key=lambda fault: fault.number)
        by_number = {
            number: _planned(plan[number], [*faults], fidelity)
            for number, faults in groupby(chosen, key=lambda fault: fault.number)
        }
        spaced = making_room([plan[number] for number in by_number], [*by_number.values()])
        faults = spaced if fidelity.pauses else _without_idle_time(dict(zip(by_number, spaced, strict=True)), plan)
        if fidelity.bursts or self.trial.load_shape != "bursts":
            return with_plan(self.trial, FaultPlan(tuple(faults)))
        longest_s = self.trial.fault_duration_s[1] if self.trial.fault_duration_s else FAILOVERS
        warm_up_us = int(max(fidelity.warm_up, STEADY_WARM_UP_MIN) * longest_s / FAILOVERS * 1e6)
        later = FaultPlan(tuple(replace(fault, at_us=fault.at_us + warm_up_us) for fault in faults))
        return with_plan(self.trial.at_steady_rate(STEADY_RATE), later)

    def brief_storm(self, fault: Injected, failovers: float) -> Trial | None:
        """Return a trial with the rules that injected this fault, for a few failover times, or None if it had none."""
        planned = FaultPlan.from_data(self.trial.plan).faults[fault.number]
        storm = planned.build()
        if not isinstance(storm, Storm) or not storm.reactions or len(self.removable) < len(self.faults):
            return None
        brief = replace(planned, at_us=PAUSE_US, duration_us=int(failovers * storm.failover_ms * 1000))
        return with_plan(self.trial, FaultPlan((brief,)))


def _repetition(event: FaultEvent, end_ns: int, plan: Sequence[PlannedFault]) -> PlannedFault | None:
    """Return an entry that follows a plan and injects this fault under load, or None if the plan has no such fault."""
    original = next((fault for fault in reversed(plan) if by_name(fault.kind).name == event.fault), None)
    if original is None:
        return None
    lasted_us = (end_ns - event.time_ns) // 1000 or original.duration_us
    target = event.targets if original.target is Target.TRIGGER else original.target
    alone = replace(original, when=None, until=None, target=target, ending=False, overlap_us=0)
    alone = replace(alone, at_us=end_us(plan) + PAUSE_US, duration_us=min(original.duration_us, lasted_us))
    last_episode = plan[-1].episode
    return alone if last_episode is None else replace(alone, episode=last_episode + 1, load=Load.STEADY)


def with_steps_changed(fault: PlannedFault, change: Callable[[Step], Step]) -> PlannedFault:
    """Return a storm with each step of its script changed, and any other fault as it is."""
    storm = fault.build()
    if not isinstance(storm, Storm) or not storm.script:
        return fault
    return _with_script(fault, storm, [*map(change, storm.script)])


def as_kill(fault: PlannedFault) -> PlannedFault:
    """Return a fault, or a storm's script, with a kill in place of each power failure."""
    if fault.has(Trait.LOSES_UNSYNCED_DATA):
        return replace(fault, kind=Kill.name, settings={})
    return with_steps_changed(fault, _step_as_kill)


def _step_as_kill(step: Step) -> Step:
    is_power_failure = Trait.LOSES_UNSYNCED_DATA in by_name(step.kind).traits
    return structs.replace(step, kind=Kill.name, settings={}) if is_power_failure else step


def _with_script(planned: PlannedFault, storm: Storm, steps: Sequence[Step]) -> PlannedFault:
    """Return the storm with these steps in place of its rules, and with time for all of them."""
    only_for_reactions = ("reactions", "restart_share")
    settings = {name: value for name, value in planned.settings.items() if name not in only_for_reactions}
    needed_ms = sum(step.wait_ms[1] + step.delay_ms for step in steps) + LAST_FAULT_MIN * storm.failover_ms
    duration_us = max(planned.duration_us, math.ceil(needed_ms * 1000))
    return replace(planned, duration_us=duration_us, settings=settings | {"script": [step.to_data() for step in steps]})


def making_room(before: Sequence[PlannedFault], changed: Sequence[PlannedFault]) -> list[PlannedFault]:
    """Return the changed faults, each delayed by as much as those that had ended before it have become longer.

    Episodes that overlap would run as one, without the checks between them.
    """
    pairs = [(old, new) for old, new in zip(before, changed, strict=True) if new.duration_us > old.duration_us]
    growths = [(end_us([old]), new.duration_us - old.duration_us) for old, new in pairs]

    def delay_us(fault: PlannedFault) -> int:
        return sum(growth_us for ended_us, growth_us in growths if ended_us <= fault.at_us)

    return [replace(fault, at_us=fault.at_us + delay_us(fault)) for fault in changed]


def without_kinds(script: Script, kinds: Collection[str]) -> Trial | None:
    """Return the trial of a script without any fault of these kinds, or None if none would remain."""
    others = [fault for fault in script.removable if fault.event.fault not in kinds]
    if not others:
        return None
    trial = script.part(others, Fidelity())
    planned = FaultPlan.from_data(trial.plan).faults
    remaining = tuple(_without_kinds_in_rounds(fault, kinds) for fault in planned)
    if remaining == planned:
        return trial
    return with_plan(trial, FaultPlan(remaining)) if any(fault.kinds for fault in remaining) else None


def _without_kinds_in_rounds(planned: PlannedFault, kinds: Collection[str]) -> PlannedFault:
    rounds = planned.build()
    return replace(planned, settings=rounds.without(kinds).to_settings()) if isinstance(rounds, Rounds) else planned


def _without_idle_time(kept: dict[int, PlannedFault], plan: Sequence[PlannedFault]) -> Iterator[PlannedFault]:
    """Move the kept faults of a plan forward. Those that overlap or follow each other closely keep their distances."""
    ended_us = saved_us = 0
    episode = None
    for number, fault in kept.items():
        pause_us = PAUSE_US_MAX
        if fault.ordered and fault.episode != episode:
            pause_us = min(pause_us, _pause_before_episode(plan, number))
        saved_us += max(0, fault.at_us - ended_us - pause_us)
        ended_us = max(ended_us, fault.at_us + fault.duration_us if fault.ordered else latest_end_us(fault))
        episode = fault.episode
        yield replace(fault, at_us=fault.at_us - saved_us)


def _pause_before_episode(plan: Sequence[PlannedFault], number: int) -> int:
    first = next(index for index, fault in enumerate(plan) if fault.episode == plan[number].episode)
    previous_end_us = max((fault.at_us + fault.duration_us for fault in plan[:first]), default=0)
    return max(1, plan[first].at_us - previous_end_us)


def _planned(fault: PlannedFault, injected: Sequence[Injected], fidelity: Fidelity) -> PlannedFault:
    """Return the entry of a plan that injects these faults again: one planned fault, or some of a storm's."""
    storm = fault.build()
    if not isinstance(storm, Storm):
        return _pinned(fault, injected[0].event) if fidelity.nodes else fault
    load = storm.load if fidelity.load == 1 else max(LOADS[0], min(storm.load * fidelity.load, LOADS[1]))
    loaded = replace(fault, settings={**fault.settings, "load": round(load, 2)})
    loaded = loaded if fidelity.flood is None else replace(loaded, flood=fidelity.flood)
    if fidelity.timetable:
        return _with_script(loaded, storm, [*_timetable(injected, fidelity.warm_up * storm.failover_ms)])
    return _with_script(loaded, storm, [*_steps(injected, storm.failover_ms, fidelity)])


def _pinned(fault: PlannedFault, event: FaultEvent) -> PlannedFault:
    # The node of an ending's trigger has a role in an election, which another node has under another seed.
    if fault.target in RANDOM_TARGETS and event.targets and not fault.ending:
        fault = replace(fault, target=event.targets)
    if fault.when is not None and fault.when.site and event.held_site:
        fault = replace(fault, when=structs.replace(fault.when, site=event.held_site))
    return fault


def _steps(injected: Sequence[Injected], failover_ms: float, fidelity: Fidelity) -> Iterator[Step]:
    """Yield the steps that repeat some of a storm's faults, in the order of their cues."""
    records = [(fault.struck, fault) for fault in injected if fault.struck]
    records = [(_after_election(struck, fault, failover_ms, fidelity.term_ends), fault) for struck, fault in records]
    in_order = sorted(records, key=lambda pair: pair[0].cue_ms)
    previous: tuple[Struck, Injected] | None = None
    for struck, fault in in_order:
        step = struck.step
        if fault.ends_a_term and not fidelity.term_kinds:
            step = _as_isolation(step, failover_ms)
        lasted_ms = (fault.end_ns - fault.event.time_ns) / 1e6
        if fidelity.ends:
            step = structs.replace(step, duration_ms=min(step.duration_ms, lasted_ms))
        elif fault is in_order[-1][1]:  # In a storm, a later fault may have ended it.
            step = structs.replace(
                step, duration_ms=min(step.duration_ms, max(lasted_ms, LAST_FAULT_MIN * failover_ms))
            )
        if previous is None:
            step = _after(step, fidelity.warm_up * failover_ms, failover_ms, is_first=True)
        elif struck.cue_ms == previous[0].cue_ms:
            step = structs.replace(step, on=None, what="")
        else:
            gap_ms = min(struck.cue_ms - previous[0].cue_ms, (GAP_MAX if fidelity.gaps else SHORT_GAP) * failover_ms)
            skips_cues = fidelity.gaps and struck.previous_cue_ms > previous[0].cue_ms
            step = _after(step, gap_ms, failover_ms, skips_cues=skips_cues)
        if previous and step.aim is Aim.OTHER and fault.event.targets == previous[1].event.targets:
            step = structs.replace(step, aim=Aim.PREVIOUS)
        previous = struck, fault
        yield step


def _as_isolation(step: Step, failover_ms: float) -> Step:
    step = structs.replace(step, kind=Isolate.name, settings={"mode": "reset"})
    return structs.replace(step, aim=Aim.LEADER, seats=(), duration_ms=ISOLATION * failover_ms)


def _timetable(injected: Sequence[Injected], warm_up_ms: float) -> Iterator[Step]:
    """Yield steps that repeat some of a storm's faults by the clock. The first one's leader gets seat 0."""
    in_order = sorted(injected, key=lambda fault: fault.event.time_ns)
    records = [(fault.struck, fault) for fault in in_order if fault.struck]
    first, first_fault = records[0]
    previous_ns = first_fault.event.time_ns - min(warm_up_ms, first.cue_ms + first.step.delay_ms) * 1e6
    for struck, fault in records:
        gap_ms, previous_ns = (fault.event.time_ns - previous_ns) / 1e6, fault.event.time_ns
        yield structs.replace(
            struck.step,
            on=CueKind.CLOCK,
            what="",
            wait_ms=(gap_ms, gap_ms),
            delay_ms=0,
            seats=tuple((seat - (first.leader_seat or 0)) % struck.circle for seat in struck.seats),
            duration_ms=(fault.end_ns - fault.event.time_ns) / 1e6,
        )


def _after_election(struck: Struck, fault: Injected, failover_ms: float, term_ends: TermEnds) -> Struck:
    """Tie a fault that ended a term to its leader's election."""
    step = struck.step
    if struck.ended_term_ms is None or term_ends is TermEnds.AT_OWN_CUES:
        return struck
    if len(fault.event.targets) == 1:
        step = structs.replace(step, aim=Aim.LEADER)
    if step.on is CueKind.COMMIT and term_ends is TermEnds.AFTER_SAME_TIME:
        return Struck(step=step, cue_ms=struck.cue_ms)
    longest_ms = (FEW_MESSAGES if term_ends is TermEnds.AT_ONCE else SHORT_GAP) * failover_ms
    led_ms = min(struck.cue_ms + step.delay_ms - struck.ended_term_ms, longest_ms)
    step = structs.replace(step, on=CueKind.ELECTION, what="", delay_ms=max(0, led_ms))
    return Struck(step=step, cue_ms=struck.ended_term_ms)


def _after(step: Step, gap_ms: float, failover_ms: float, *, is_first: bool = False, skips_cues: bool = False) -> Step:
    """Return the step with the interval in which it waits for its cue, which came this long after the previous one."""
    # Before the first fault, the cluster is healthy, and so has no elections or recoveries to wait for.
    never_comes = is_first and step.on in (CueKind.ELECTION, CueKind.RECOVERY)
    if step.on in (CueKind.CLOCK, CueKind.START) or never_comes:
        return structs.replace(step, on=CueKind.CLOCK, what="", wait_ms=(gap_ms, gap_ms), delay_ms=0)
    earliest_ms = gap_ms if is_first else 0.8 * gap_ms if skips_cues else 0
    return structs.replace(step, wait_ms=(earliest_ms, gap_ms + EXTRA_WAIT * failover_ms))
