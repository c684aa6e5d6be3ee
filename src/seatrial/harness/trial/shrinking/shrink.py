"""Looks for a run with the same signature and fewer faults, by trying parts of a failure's script under many seeds.

Starting and finishing a cluster costs more than a short part does. So one trial tries several parts, as consecutive
episodes. The part that fails there is a lead, which is then tried alone. A write may also be lost by a later episode.
So the run is repeated under its own seed with ever more of its episodes, until it fails.

Invariant: the result has the signature, and is no larger than the failure.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import count, islice, repeat, tee
from typing import Final

from msgspec import structs

from seatrial.checkers.problems import Harm, Problem, Signature
from seatrial.env import Rng
from seatrial.fault_traits import Trait
from seatrial.harness.faults.base import log_uniform
from seatrial.harness.faults.episodes import episodes_of
from seatrial.harness.faults.plan import FaultPlan, PlannedFault
from seatrial.harness.faults.process import Kill
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.storm import Step
from seatrial.harness.faults.targets import Target
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.planned import with_plan
from seatrial.harness.trial.shrinking.attempts import Attempt, Bench
from seatrial.harness.trial.shrinking.reproduction import in_one_run
from seatrial.harness.trial.shrinking.script import Fidelity, Injected, Script, TermEnds, with_steps_changed

FEW_FAULTS: Final = 5  # A script of this size is tried without each of its faults, and the search for parts then ends.
TRIES_WITHOUT_EACH: Final = 4
PARTS_IN_A_TRIAL: Final = 6
SINGLE_PARTS: Final = 3  # trials with one part after each that has several, whose parts may act together
TRIES_OF_A_LEAD: Final = 4  # It may only have failed because of the other episodes.
BRIEF_STORM: Final = (2.0, 4.5)  # in failover times
PART_FAULTS_MAX: Final = 10
STRETCH_MAX: Final = 6
SEEDS: Final = 1_000_000
TERMS: Final = (1, 2, 3, 3, 4, 4, 5)
FURTHER_FAULTS: Final = (0, 0, 0, 1, 2, 3)
TERM_ENDS: Final = (TermEnds.AT_OWN_CUES, *[TermEnds.AFTER_SAME_TIME, TermEnds.AT_ONCE] * 2)
WARM_UPS: Final = (0.1, 0.1, 0.1, 0.3, 1.0)  # in failover times
LOAD_FACTORS: Final = (0.3, 0.3, 1, 1, 2.5)
FLOOD_CHANCE: Final = 0.2  # Some failures need much data.
FLOOD_WRITES: Final = (40, 200)
FLOOD_WARM_UP: Final = 0.5
# A run without faults sends as many requests as the failure did, within these limits.
LOAD_S: Final = (2.0, 10.0)
RATES: Final = (20.0, 2000.0)
REQUESTS_FOR_WRONG_DATA: Final = 100  # Only a crash or a hang is likely to depend on the amount of data.


@dataclass(frozen=True, slots=True)
class Shrunk:
    """The smallest run that was found. It `is_minimal` if it was tried without each of its faults, and then passed."""

    attempt: Attempt
    is_minimal: bool


@dataclass(frozen=True, slots=True)
class _Lead:
    """Some faults of a run, after which it failed. `suspect` is the index of the one that most likely did the harm."""

    script: Script
    faults: Sequence[Injected]
    suspect: int

    @classmethod
    def of_run(cls, run: Attempt, problem: Problem) -> _Lead:
        """Return the faults up to the problem. The suspect is the one nearest to a damaged write, or else the last."""
        script = Script.of(run.trial, run.events, until_ns=problem.seen_ns)
        faults = script.removable
        writes_ns = [one.written_ns for one in (problem, *run.summary.problems) if one.written_ns is not None]
        if not (faults and writes_ns):
            return cls(script, faults, suspect=len(faults) - 1)
        return cls(script, faults, suspect=_nearest(faults, writes_ns[0]))

    def suspects_episode(self) -> _Lead:
        """Return only the faults of the suspect's episode. A check follows each, so the others seem to be harmless."""
        episodes = self._episodes()
        return self._only([index for index, episode in enumerate(episodes) if episode == episodes[self.suspect]])

    def from_suspects_episode(self) -> _Lead:
        episodes = self._episodes()
        return self._only([*range(episodes.index(episodes[self.suspect]), len(episodes))]) if episodes else self

    def _episodes(self) -> list[int | None]:
        return [self.script.trial.plan[fault.number].get("episode") for fault in self.faults]

    def _only(self, indexes: list[int]) -> _Lead:
        faults = [self.faults[index] for index in indexes]
        return _Lead(self.script, faults, suspect=indexes.index(self.suspect)) if faults else self

    def beginnings(self, first: int) -> Iterator[Trial]:
        """Yield ever longer beginnings of the run's trial that include this fault. Each runs as the whole did."""
        trial = self.script.trial
        plan = FaultPlan.from_data(trial.plan).faults
        for end in range(self.faults[first].number + 1, len(plan)):
            if plan[end].episode != plan[end - 1].episode:
                yield with_plan(trial, FaultPlan(plan[:end]))


def _nearest(faults: Sequence[Injected], time_ns: int) -> int:
    """Return the index of the first fault after a time, unless the last one before it had ended more recently."""
    later = bisect_left(faults, time_ns, key=lambda fault: fault.event.time_ns)
    if later == 0:
        return later
    if later == len(faults):
        return later - 1
    calm_ns = time_ns - max(fault.end_ns for fault in faults[:later])
    return later if faults[later].event.time_ns - time_ns < calm_ns else later - 1


def shrink(
    failure: Attempt, signature: Signature, bench: Bench, on_smaller: Callable[[Attempt], None] = lambda _: None
) -> Shrunk:
    """Return the smallest run with the signature that is found while the bench has time."""
    progress = _Progress.of(failure, signature)
    for generation in count():
        rng = Rng(failure.trial.seed).child(f"shrink {generation}")
        for_bench, for_results = tee(progress.tries(rng, is_first=generation == 0))
        attempts = bench.attempts(trial for trial, _ in for_bench)
        advanced = (before.after(attempt) for attempt, (_, before) in zip(attempts, for_results, strict=False))
        further = next(filter(None, advanced), None)
        if further is None:
            break
        if further.best is not progress.best:
            on_smaller(further.best)
        progress = further
    return Shrunk(progress.best, is_minimal=bench.has_time() or not progress.best.faults)


@dataclass(frozen=True, slots=True)
class _Progress:
    """The smallest failing run so far, and a shorter lead that may give a smaller one.

    `is_cut` is whether the beginnings of that run have been tried, and `has_misled` whether a lead was false.
    """

    signature: Signature
    best: Attempt
    of_best: _Lead
    lead: _Lead | None = None
    is_cut: bool = False
    has_misled: bool = False

    @classmethod
    def of(cls, run: Attempt, signature: Signature) -> _Progress:
        of_run = _Lead.of_run(run, run.problem(signature))
        return cls(signature, run, of_run).with_lead(of_run.suspects_episode())

    def after(self, attempt: Attempt) -> _Progress | None:
        """Return the progress with an attempt that is a smaller run or gives a shorter lead, or else None."""
        if self.signature not in attempt.signatures:
            return None
        if attempt.size < self.best.size:
            return _Progress.of(attempt, self.signature)
        progress = self.with_lead(_Lead.of_run(attempt, attempt.problem(self.signature)).suspects_episode())
        return None if progress is self else progress

    def with_lead(self, lead: _Lead) -> _Progress:
        shortest = self.lead or self.of_best
        return replace(self, lead=lead) if 0 < len(lead.faults) < len(shortest.faults) else self

    def tries(self, rng: Rng, *, is_first: bool) -> Iterator[tuple[Trial, _Progress]]:
        """Yield smaller trials, the most promising first, each with the progress if all earlier ones have passed."""
        if self.best.size.unused and self.best.faults <= PART_FAULTS_MAX:
            yield _without_unused(self.best), self
        if self.best.faults and (is_first or len(self.of_best.faults) <= 1):
            yield _without_faults(self.best, self.signature), self
        of_lead = _trials_of_lead(self.lead, rng) if self.lead else iter(())
        yield from zip(islice(of_lead, 1), repeat(self))
        if not self.is_cut:
            yield from zip(self._beginnings(), repeat(self))
        yield from zip(of_lead, repeat(replace(self, is_cut=True)))
        without_lead = replace(self, is_cut=True, lead=None, has_misled=self.has_misled or self.lead is not None)
        yield from zip(without_lead._trials_of_best(rng), repeat(without_lead))

    def _beginnings(self) -> Iterator[Trial]:
        lead = self.of_best
        is_seen_at_end = self.best.problem(self.signature).seen_ns is None
        if lead.faults:
            yield from lead.beginnings(lead.suspect if is_seen_at_end else -1)

    def _trials_of_best(self, rng: Rng) -> Iterator[Trial]:
        """Yield smaller versions of the smallest run. They end only if its script is short."""
        lead, size = self.of_best, self.best.size
        has_more_than_its_script = len(lead.script.faults) < size.faults or size.random_storms or size.unused
        can_be_tidied = has_more_than_its_script and 0 < len(lead.faults) <= PART_FAULTS_MAX
        if can_be_tidied:
            yield lead.script.part(lead.faults, Fidelity())
        end = lead.from_suspects_episode()
        if len(lead.suspects_episode().faults) < len(end.faults) < len(lead.faults):
            yield from _trials_of_lead(end, rng)
        parts = _parts(lead, rng)
        if self.has_misled and len(lead.faults) <= FEW_FAULTS:  # Together, its few parts would mislead again.
            yield from parts
        while trials := list(islice(parts, PARTS_IN_A_TRIAL)):
            yield from _combined(trials)
            yield from islice(parts, SINGLE_PARTS)
        for _ in range(TRIES_WITHOUT_EACH if can_be_tidied else 0):
            yield _by_chance(lead.script, lead.faults, rng)
        yield from _plainer(self.best.trial)


def _trials_of_lead(lead: _Lead, rng: Rng) -> Iterator[Trial]:
    """Yield a few trials with only the lead, or with parts of it if it is long."""
    parts = _parts(lead, rng)
    for turn in range(TRIES_OF_A_LEAD):
        if len(lead.faults) > PART_FAULTS_MAX:
            yield from _combined(list(islice(parts, PARTS_IN_A_TRIAL)))
            continue
        fidelity = _flooded(Fidelity(), rng) if turn == 2 else Fidelity()
        yield structs.replace(lead.script.part(lead.faults, fidelity), seed=rng.integer(0, SEEDS))


def _parts(lead: _Lead, rng: Rng) -> Iterator[Trial]:
    """Yield trials with some of a lead's faults. They end if it is short, and has been tried without each."""
    script, faults = lead.script, lead.faults
    for length in range(1, min(len(faults), 3)):
        yield script.part(faults[max(0, min(lead.suspect, len(faults) - length)) :][:length], Fidelity())
    while len(faults) > FEW_FAULTS:
        yield structs.replace(_any_part(lead, rng), seed=rng.integer(0, SEEDS))
    for turn in range(TRIES_WITHOUT_EACH if len(faults) > 1 else 0):
        for omitted in faults:
            others = [fault for fault in faults if fault is not omitted]
            yield _by_chance(script, others, rng) if turn else script.part(others, Fidelity())


def _any_part(lead: _Lead, rng: Rng) -> Trial:
    script, faults = lead.script, lead.faults
    if any(fault.ends_a_term for fault in faults) and rng.chance(0.55):
        return _by_chance(script, _some_terms(faults, lead.suspect, rng), rng)
    # A stretch from the middle of a storm may lack its preconditions. The rules can make a short one that has them.
    by_rules = script.brief_storm(faults[lead.suspect], rng.uniform(*BRIEF_STORM)) if rng.chance(0.25) else None
    return by_rules or _by_chance(script, _random_part(faults, lead.suspect, rng), rng)


def _some_terms(faults: Sequence[Injected], suspect: int, rng: Rng) -> list[Injected]:
    """Return the faults that ended some consecutive terms around the suspect, and perhaps a few others of that time."""
    ends = [index for index, fault in enumerate(faults) if fault.ends_a_term]
    length = min(rng.choice(TERMS), len(ends), len(faults) - 1)
    first = _start_of_stretch(length, len(ends), bisect_left(ends, suspect), rng)
    kept = ends[first : first + length]
    until = ends[first + length] if first + length < len(ends) else len(faults)
    began_ns = faults[kept[0]].event.time_ns
    others = [index for index in range(until) if index not in kept and faults[index].end_ns > began_ns]
    kept += rng.sample(others, min(rng.choice(FURTHER_FAULTS), len(others), len(faults) - 1 - length))
    return [faults[index] for index in sorted(kept)]


def _start_of_stretch(length: int, total: int, suspect: int, rng: Rng) -> int:
    """Return the first index of a random stretch, which usually has the suspect or is next to it."""
    first = rng.integer(suspect - length, suspect + 1) if rng.chance(0.75) else rng.integer(-1, total - length + 1)
    return max(0, min(first, total - length))


def _without_unused(run: Attempt) -> Trial:
    """Return the run's trial without the planned faults that never began. It probably has the same execution."""
    faults = FaultPlan.from_data(run.trial.plan).faults
    return with_plan(run.trial, FaultPlan(faults[: len(faults) - run.size.unused]))


def _combined(trials: Sequence[Trial]) -> Iterator[Trial]:
    """Yield the first trial with the episodes of the others after its own, or each trial if they are not episodes."""
    episodes = [episodes_of(FaultPlan.from_data(trial.plan)) for trial in trials]
    if len(trials) == 1 or not all(episodes) or any(episode.is_upgrade for episode in episodes[0]):
        yield from trials
        return
    yield in_one_run(trials)


def _random_part(faults: Sequence[Injected], suspect: int, rng: Rng) -> list[Injected]:
    """Return most of the faults that are active in a random stretch of the script, which usually has the suspect."""
    length = round(log_uniform((1, min(len(faults), STRETCH_MAX) + 0.49), rng))
    first = _start_of_stretch(length, len(faults), suspect, rng)
    share = rng.choice((0.7, 0.85, 1))
    part = [fault for fault in faults[first : first + length] if rng.chance(share)]
    began_ns = faults[first].event.time_ns
    ongoing = [fault for fault in faults[:first] if fault.end_ns > began_ns]
    part = [fault for fault in ongoing if rng.chance(0.6)] + part
    if rng.chance(0.25):  # A failure shows soon after the fault that completes it.
        part += [fault for fault in faults[-rng.integer(1, 2) :] if fault not in part]
    if rng.chance(0.1):  # The faults that a failure needs may be far apart.
        part = rng.sample(faults, max(length, math.ceil(len(faults) * rng.uniform(0.4, 0.8))))
    if len(part) == len(faults):
        part.remove(rng.choice(part))
    return part or [faults[suspect]]


def _by_chance(script: Script, part: Sequence[Injected], rng: Rng) -> Trial:
    """Return the trial of a part under a new seed, which repeats a random choice of the run's details."""
    has_storm = any(fault.struck for fault in part)
    fidelity = Fidelity(
        nodes=rng.chance(0.5),
        term_ends=rng.choice(TERM_ENDS),
        gaps=rng.chance(0.5),
        ends=rng.chance(0.25),
        pauses=rng.chance(0.15),
        bursts=has_storm or rng.chance(0.5),  # A storm has a steady load of its own.
        warm_up=rng.choice(WARM_UPS),
        load=rng.choice(LOAD_FACTORS),
    )
    if rng.chance(FLOOD_CHANCE):
        fidelity = _flooded(fidelity, rng)
    return structs.replace(script.part(part, fidelity), seed=rng.integer(0, SEEDS))


def _flooded(fidelity: Fidelity, rng: Rng) -> Fidelity:
    return replace(fidelity, flood=round(log_uniform(FLOOD_WRITES, rng)), warm_up=max(fidelity.warm_up, FLOOD_WARM_UP))


def _without_faults(failure: Attempt, signature: Signature) -> Trial:
    """Return a trial in which the clients only send requests. It keeps the upgrades, if there are any."""
    trial = Script.of(failure.trial, failure.events).part([], Fidelity())
    seconds = _within(LOAD_S, float(failure.summary.stats.get("faults_s", 0)))
    requests = failure.summary.acknowledged
    if signature.harm is Harm.DATA:
        seconds, requests = LOAD_S[0], min(requests, REQUESTS_FOR_WRONG_DATA)
    rate = _within(RATES, requests / seconds)
    if failure.trial.load_shape == "bursts":  # Its own rate applies only between the bursts.
        trial = structs.replace(trial, load_shape="steady", rate=float(math.ceil(rate)))
    return structs.replace(trial, duration_s=max(trial.duration_s, seconds))


def _within(limits: tuple[float, float], value: float) -> float:
    return max(limits[0], min(value, limits[1]))


def _plainer(trial: Trial) -> Iterator[Trial]:
    """Yield the trial with kills in place of its power failures, without one trigger, and without one workload."""
    faults = FaultPlan.from_data(trial.plan).faults
    killing = [_as_kill(fault) for fault in faults]
    if killing != list(faults):
        yield structs.replace(trial, plan=tuple(FaultPlan(tuple(killing)).to_data()))
    for number, fault in enumerate(faults):
        if fault.when is not None and fault.target is not Target.TRIGGER:  # That target requires a trigger.
            yield with_plan(trial, FaultPlan((*faults[:number], replace(fault, when=None), *faults[number + 1 :])))
    for omitted in trial.workloads if len(trial.workloads) > 1 else ():
        yield structs.replace(trial, workloads=tuple(name for name in trial.workloads if name != omitted))


def _as_kill(fault: PlannedFault) -> PlannedFault:
    if fault.has(Trait.LOSES_UNSYNCED_DATA):
        return replace(fault, kind=Kill.name, settings={})
    return with_steps_changed(fault, _step_as_kill)


def _step_as_kill(step: Step) -> Step:
    is_power_failure = Trait.LOSES_UNSYNCED_DATA in by_name(step.kind).traits
    return structs.replace(step, kind=Kill.name, settings={}) if is_power_failure else step
