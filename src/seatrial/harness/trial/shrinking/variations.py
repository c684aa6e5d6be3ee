"""Varies the times, targets and loads of a script, because a wrong fix may only move the failure."""

from __future__ import annotations

import math
from dataclasses import replace
from typing import Final

from msgspec import structs

from seatrial.checkers.answers.sequences import ChangeSequence
from seatrial.env import Rng
from seatrial.harness.faults.base import log_uniform
from seatrial.harness.faults.plan import FaultPlan, PlannedFault
from seatrial.harness.faults.rounds import WRITES_MAX, Round, Rounds, Writes
from seatrial.harness.faults.storm import Aim, Step
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.planned import with_plan
from seatrial.harness.trial.shrinking.reproduction import in_one_run, repeats_of
from seatrial.harness.trial.shrinking.script import making_room, with_steps_changed

TIME_SCALES: Final = (1 / 6, 6.0)
CHANGE_REPEATS: Final = (1, 2, 4, 16)
RATE_SCALE_MAX: Final = 3.0
DELAYS_MS: Final = (0.5, 200.0)
SINGLE_NODE_AIMS: Final = (Aim.NODE, Aim.LEADER, Aim.OTHER, Aim.ONE)


def vary(trial: Trial) -> Trial:
    """Return a trial that its seed decides, in which each repetition of a script has other times, targets and loads."""
    rng = Rng(trial.seed).child("variation")
    if sequence := trial.only_sequence:
        trial = structs.replace(trial, sequences=(_longer(sequence, rng),) * len(trial.sequences or ()))
    if not trial.plan:
        return structs.replace(trial, duration_s=trial.duration_s * rng.uniform(1, 4))
    trial = in_one_run([_varied_once(trial, rng) for _ in range(repeats_of(trial))])
    return structs.replace(trial, rate=trial.rate and max(1.0, trial.rate * min(_scale(rng), RATE_SCALE_MAX)))


def _longer(sequence: ChangeSequence, rng: Rng) -> ChangeSequence:
    """Repeat each change but the first, because a wrong fix may only raise a limit."""
    first, *others = sequence.changes
    repeats_max = rng.choice(CHANGE_REPEATS)
    repeated = [step for step in others for _ in range(rng.integer(1, repeats_max))]
    return structs.replace(sequence, changes=(first, *repeated))


def _varied_once(trial: Trial, rng: Rng) -> Trial:
    scale = _scale(rng)  # The same for all planned faults, so that they keep their order and their overlaps.
    stretched = [_stretched(fault, scale, rng) for fault in FaultPlan.from_data(trial.plan).faults]
    varied = [with_steps_changed(fault, lambda step: _varied(step, rng)) for fault in stretched]
    return with_plan(trial, FaultPlan(tuple(making_room(stretched, varied))))


def _scale(rng: Rng) -> float:
    return log_uniform(TIME_SCALES, rng) if rng.chance(0.5) else 1.0


def _stretched(fault: PlannedFault, scale: float, rng: Rng) -> PlannedFault:
    if isinstance(rounds := fault.build(), Rounds):
        varied = structs.replace(rounds, rounds=tuple(_varied_round(one, rng) for one in rounds.rounds))
        duration_us = int(fault.duration_us * max(1, scale))  # It is only a limit, which must not cut the rounds short.
        return replace(fault, at_us=int(fault.at_us * scale), duration_us=duration_us, settings=varied.to_settings())
    fault = replace(fault, at_us=int(fault.at_us * scale), duration_us=int(fault.duration_us * scale))
    if fault.when is None:
        return fault
    nth = max(1, round(fault.when.nth * _scale(rng))) if fault.when.syscall else fault.when.nth
    return replace(fault, when=structs.replace(fault.when, nth=nth, delay_us=int(fault.when.delay_us * _scale(rng))))


def _varied_round(one: Round, rng: Rng) -> Round:
    def varied(writes: Writes) -> Writes:
        return writes if isinstance(writes, str) else min(math.ceil(writes * _scale(rng)), WRITES_MAX)

    return structs.replace(one, stranded=varied(one.stranded), served=varied(one.served))


def _varied(step: Step, rng: Rng) -> Step:
    scale = _scale(rng)
    earliest_ms, latest_ms = (time_ms * scale for time_ms in step.wait_ms)
    delay_ms = log_uniform(DELAYS_MS, rng) if rng.chance(0.2) else step.delay_ms * _scale(rng)
    if step.aim in SINGLE_NODE_AIMS and rng.chance(0.1):
        step = structs.replace(step, aim=rng.choice(SINGLE_NODE_AIMS), seats=())
    duration_ms = step.duration_ms * _scale(rng)
    return structs.replace(step, wait_ms=(earliest_ms, latest_ms), delay_ms=delay_ms, duration_ms=duration_ms)
