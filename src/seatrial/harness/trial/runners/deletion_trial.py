"""Tries a deletion on a cluster of its own, because a request that the user has not declared may break a sound system.

Invariant: wrong data on that cluster is no finding, and ends the deletions. A crash does not, so the trials report it.
"""

from __future__ import annotations

import dataclasses
import sys
import tempfile
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from seatrial.checkers.problems import Harm, Signature
from seatrial.harness.output.report.console import Console
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.live.phases import CouldNotRun
from seatrial.harness.trial.settings.deletions import allow_deletions
from seatrial.harness.trial.settings.facts import Fact, Topic
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.shrinking.attempts import Attempt, Bench, Steps
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.history import Json

DURATION_S: Final = 0.01  # The workloads try the deletion before the trial's time begins.
CRASHES: Final = "crashes"  # the value of the fact, if a deletion ends a process or a thread
Run = Callable[[Prepared, RunDirectory, Console], dict[str, Json]]


def with_deletions_decided(prepared: Prepared, run: Run) -> Prepared:
    """Return the trial with `deletions` set, if it would otherwise send a deletion to a system that may lack them."""
    if not _is_undecided(prepared):
        return prepared
    bench = Bench(run=lambda trials: [_attempt_of(trial, prepared, run) for trial in trials])
    fact = bench.take(probing_deletions(prepared))
    trial = replace(prepared.trial, deletions="if-supported" if fact and fact.value else "never")
    allow_deletions(prepared.workloads, trial, prepared.driver)
    return dataclasses.replace(prepared, trial=trial)


def _is_undecided(prepared: Prepared) -> bool:
    trial = prepared.trial
    if trial.deletions or trial.recording:  # A replay must send what its recording did.
        return False
    if prepared.driver.supports_deletion is True:
        return False
    return any(isinstance(workload, KvWorkload) and workload.deletes for workload in prepared.workloads)


def probing_deletions(prepared: Prepared) -> Steps[Fact | None]:
    """Try a deletion, if that is in question. It is blamed only for problems that a run without it lacks."""
    if not _is_undecided(prepared):
        return None
    named = zip(prepared.trial.workloads, prepared.workloads, strict=True)
    of_registers = tuple(name for name, workload in named if isinstance(workload, KvWorkload))
    trial = replace(prepared.trial, faults=(), plan=(), generated=None, duration_s=DURATION_S, bundle=False)
    trial = replace(trial, workloads=of_registers, value_size=None)
    (deleting,) = yield [replace(trial, deletions="always")]
    has_deleted = deleting.summary.was_checked
    if not has_deleted:  # That run ended before its checks, which may show a crash.
        (deleting,) = yield [replace(trial, deletions="if-supported")]
    caused = _signatures_of(deleting)
    if caused:
        (control,) = yield [replace(trial, deletions="never")]
        caused -= _signatures_of(control)
    if caused:
        crashes = {signature for signature in caused if signature.harm is Harm.CRASH}
        evidence = f"a deletion gave {min(crashes or caused).describe()} on a separate cluster"
        return Fact.observed(Topic.DELETIONS, CRASHES if crashes else False, evidence)
    if not has_deleted:
        return Fact.observed(Topic.DELETIONS, False, "a separate cluster did not delete a key on request")
    return Fact.observed(Topic.DELETIONS, True, "a separate cluster deleted a key")


def _signatures_of(attempt: Attempt) -> set[Signature]:
    return {problem.signature for problem in attempt.summary.problems}


def _attempt_of(trial: Trial, prepared: Prepared, run: Run) -> Attempt:
    probe = dataclasses.replace(Prepared.of(trial), postpones_report=True, budget_s=prepared.budget_s)
    with (
        tempfile.TemporaryDirectory(prefix="seatrial-deletion-", ignore_cleanup_errors=True) as directory,
        closing(Console(sys.stderr, quiet=True)) as console,
    ):
        Path(directory).chmod(0o711)  # A node may run as another user.
        try:
            return Attempt(trial, RunSummary.of(run(probe, RunDirectory(Path(directory, "run")), console)))
        except CouldNotRun as error:
            return Attempt(trial, RunSummary.not_run(str(error)))
