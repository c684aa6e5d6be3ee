"""The control that decides whether a failure needs a harsh fault, such as a power failure, or only a milder one.

A search uses it to tell a new bug from an accepted one, and `verify` to tell a new bug from the one that was fixed.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any, Final

from msgspec import structs

from seatrial.harness.faults.plan import FaultPlan, PlannedFault
from seatrial.harness.faults.process import Kill, KillAll
from seatrial.harness.faults.rounds import Rounds
from seatrial.harness.faults.targets import Target
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.planned import with_plan
from seatrial.harness.trial.shrinking.script import Fidelity, Script

TRIES: Final = 2  # for a failure to recur in another form


def with_seeds(trial: Trial) -> list[Trial]:
    return [structs.replace(trial, seed=trial.seed + step) for step in range(TRIES)]


def repetitions(script: Script) -> list[Trial]:
    """Return the trials that repeat a run's script with its own faults."""
    return with_seeds(script.part(script.removable, Fidelity()))


def milder_trials(
    failed: Trial, script: Script, milder: Mapping[str, str], instead_of_all: Target = Target.ALL
) -> Iterator[Trial]:
    """Yield a run's own trial and then its script, with a milder fault in place of each kind that `milder` maps."""
    for trial in (failed, *repetitions(script)):
        faults = [_milder_fault(fault, milder, instead_of_all) for fault in FaultPlan.from_data(trial.plan).faults]
        yield with_plan(trial, FaultPlan(tuple(faults)))


def _milder_fault(fault: PlannedFault, milder: Mapping[str, str], instead_of_all: Target) -> PlannedFault:
    if fault.kind in milder:
        target = instead_of_all if fault.kind == KillAll.name else fault.target
        return replace(fault, kind=milder[fault.kind], target=target, settings={})
    settings = dict(fault.settings)
    if fault.kind == Rounds.name and Kill.name in milder:
        settings["stop"] = milder[Kill.name]
    for name in settings.keys() & {"reactions", "script"}:  # those of a storm
        settings[name] = [_milder_rule(rule, milder) for rule in settings[name]]
    return replace(fault, settings=settings)


def _milder_rule(rule: dict[str, Any], milder: Mapping[str, str]) -> dict[str, Any]:
    return rule | {"kind": milder[rule["kind"]], "settings": {}} if rule["kind"] in milder else rule
