"""`seatrial run --dry-run`: validates a trial and prints its plan. It starts no node and writes no run directory."""

from __future__ import annotations

import json as json_library

import msgspec

from seatrial.exit_status import print_error
from seatrial.harness.drivers import registry as systems
from seatrial.harness.drivers.notices import announce_notices
from seatrial.harness.faults.plan import SECOND_US, PlannedFault
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.trial.settings.obstacles import obstacles
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.resolver import describe_plan
from seatrial.inputs.system_names import shown_name
from seatrial.text.terminal import printable_line
from seatrial.text.wording import plural


def dry_run_command(trial: Trial, *, json: bool) -> int:
    """Return 0 if the trial can run on this host, and 2 otherwise. Raises BadTrial."""
    prepared = Prepared.of(trial)
    announce_notices(prepared.driver)
    if reason := next(obstacles(prepared), None):
        raise BadTrial(reason)
    if reason := systems.unavailable(prepared.driver):
        return print_error(reason)
    if trial.recording is None and (reason := trial.runs_in.unavailable()):  # A bundle needs no compiler.
        return print_error(reason)
    if json:
        print(json_library.dumps({"trial": msgspec.to_builtins(trial), "plan": prepared.plan.to_data()}))
        return 0
    lines = [
        f"system  {shown_name(trial.system)}, {plural(trial.nodes, 'node')}, environment {trial.environment}",
        f"load    {','.join(trial.workloads)} for {trial.duration_s:g} s, seed {trial.seed}",
        *describe_plan(prepared),
        *map(_describe, prepared.plan.faults),
    ]
    print("\n".join(map(printable_line, lines)))
    return 0


def _describe(fault: PlannedFault) -> str:
    target = fault.to_data()["target"]
    words = [f"{fault.at_us / SECOND_US:7.1f} s  {fault.kind} {target} for {fault.duration_us / SECOND_US:.1f} s"]
    words += [f"{name}={value}" for name, value in fault.settings.items()]
    for word, trigger in (("when", fault.when), ("until", fault.until)):
        if trigger is not None:
            words.append(" ".join([word, *(f"{name}={value}" for name, value in trigger.to_data().items())]))
    return ", ".join(words)
