"""Looks for a run with the same signature and fewer faults, by trying parts of a failure's script under many seeds.

Invariant: the result has the signature, and is no larger than the failure.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import count
from typing import Final

from msgspec import structs

from seatrial.checkers.problems import Problem, Signature
from seatrial.env import Rng
from seatrial.fault_traits import Trait
from seatrial.harness.faults.base import log_uniform
from seatrial.harness.faults.plan import FaultPlan, PlannedFault
from seatrial.harness.faults.process import Kill
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.storm import Step
from seatrial.harness.faults.targets import Target
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.planned import with_plan
from seatrial.harness.trial.shrinking.attempts import Attempt, Bench
from seatrial.harness.trial.shrinking.script import Fidelity, Injected, Script, with_steps_changed

FEW_FAULTS: Final = 5  # A script of this size is tried without each of its faults, and the search for parts then ends.
TRIES_WITHOUT_EACH: Final = 3
PART_FAULTS_MAX: Final = 14
SEEDS: Final = 1_000_000
WARM_UPS: Final = (0.5, 1.0, 1.0, 3.0, 8.0)  # in failover times
# A run without faults sends as many requests as the failure did, within these limits.
LOAD_S: Final = (2.0, 10.0)
RATES: Final = (20.0, 2000.0)


@dataclass(frozen=True, slots=True)
class Shrunk:
    """The smallest run that was found. It `is_minimal` if it was tried without each of its faults, and then passed."""

    attempt: Attempt
    is_minimal: bool


def shrink(
    failure: Attempt, signature: Signature, bench: Bench, on_smaller: Callable[[Attempt], None] = lambda _: None
) -> Shrunk:
    """Return the smallest run with the signature that is found while the bench has time."""
    best = failure
    for generation in count():
        rng = Rng(failure.trial.seed).child(f"shrink {generation}")
        attempts = bench.attempts(_candidates(best, best.problem(signature), rng, is_first=generation == 0))
        smaller = next((one for one in attempts if signature in one.signatures and one.size < best.size), None)
        if smaller is None:
            break
        best = smaller
        on_smaller(best)
    return Shrunk(best, is_minimal=bench.has_time() or not best.faults)


def _candidates(best: Attempt, problem: Problem, rng: Rng, *, is_first: bool) -> Iterator[Trial]:
    """Yield smaller trials, the most promising first. They end only once the script is short."""
    script = Script.of(best.trial, best.events, until_ns=problem.time_ns)
    faults = script.removable
    suspect = _last_suspect(faults, best, problem)
    if best.faults and (is_first or len(faults) <= 1):
        yield _without_faults(best)
    if 0 < len(faults) <= PART_FAULTS_MAX and (len(script.faults) < best.faults or best.size.random_storms):
        yield script.part(faults, Fidelity())
    for length in range(1, min(len(faults), 4)):  # A run ends at its first failure, so the last faults are suspects.
        yield script.part(faults[max(0, suspect + 1 - length) : suspect + 1], Fidelity())
    if len(faults) > FEW_FAULTS:
        while True:
            yield _by_chance(script, _random_part(faults, suspect, rng), rng)
    for turn in range(TRIES_WITHOUT_EACH):
        for omitted in faults if len(faults) > 1 else ():
            others = [fault for fault in faults if fault is not omitted]
            yield _by_chance(script, others, rng) if turn else script.part(others, Fidelity())
        if faults and (len(script.faults) < best.faults or best.size.random_storms):
            yield _by_chance(script, faults, rng)
    yield from _plainer(best.trial)


def _last_suspect(faults: Sequence[Injected], failure: Attempt, problem: Problem) -> int:
    """Return the index of the fault that followed the damaged write, if the run shows one, or else of the last."""
    writes_ns = [one.written_ns for one in (problem, *failure.summary.problems) if one.written_ns is not None]
    later = (index for index, fault in enumerate(faults) if writes_ns and fault.event.time_ns >= writes_ns[0])
    return next(later, len(faults) - 1)


def _random_part(faults: Sequence[Injected], suspect: int, rng: Rng) -> list[Injected]:
    """Return most of the faults of a random stretch of the script, which usually includes the suspect."""
    length = round(log_uniform((2, min(len(faults), PART_FAULTS_MAX) + 0.49), rng))
    first = rng.integer(suspect - length, suspect) if rng.chance(0.6) else rng.integer(-1, len(faults) - length + 1)
    first = max(0, min(first, len(faults) - length))
    share = rng.choice((0.7, 0.85, 1))
    part = [fault for fault in faults[first : first + length] if rng.chance(share)]
    if rng.chance(0.2):  # The faults that a failure needs may be far apart.
        part = rng.sample(faults, max(length, math.ceil(len(faults) * rng.uniform(0.4, 0.8))))
    if len(part) == len(faults):
        part.remove(rng.choice(part))
    return part or [faults[suspect]]


def _by_chance(script: Script, part: Sequence[Injected], rng: Rng) -> Trial:
    """Return the trial of a part under a new seed, which repeats a random choice of the run's details."""
    has_storm = any(fault.struck for fault in part)
    fidelity = Fidelity(
        nodes=rng.chance(0.5),
        gaps=rng.chance(0.5),
        ends=rng.chance(0.4),
        pauses=rng.chance(0.15),
        bursts=has_storm or rng.chance(0.5),  # A storm has a steady load of its own.
        warm_up=rng.choice(WARM_UPS),
    )
    return structs.replace(script.part(part, fidelity), seed=rng.integer(0, SEEDS))


def _without_faults(failure: Attempt) -> Trial:
    """Return a trial in which the clients only send requests. It keeps the upgrades, if there are any."""
    trial = Script.of(failure.trial, failure.events).part([], Fidelity())
    seconds = _within(LOAD_S, float(failure.summary.stats.get("faults_s", 0)))
    rate = _within(RATES, failure.summary.acknowledged / seconds)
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
