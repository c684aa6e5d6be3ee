"""Checks a run directory again, with the checkers, key scopes and consistency levels of the run itself.

Invariant: the directory may come from another user, so the Python code that it names is loaded only on request. A
check that requires such code is UNKNOWN, and its reason names the option.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from typing import Final

import msgspec

from seatrial.checkers.base import Checker, Evidence, Validity, Verdict, merge
from seatrial.checkers.registry import by_model
from seatrial.checkers.weak_registers import REGISTER_LEVELS
from seatrial.harness import assertion_files
from seatrial.harness import registry as systems
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.report.loading import read_records
from seatrial.harness.report.summary import CheckerSummary, RunSummary, load_summary
from seatrial.harness.rundir import RunDirectory
from seatrial.harness.trial.checking import Checks, verdict_of_exits
from seatrial.harness.trial.crash_watch import load_crashes
from seatrial.harness.trial.earned import ASSUMPTIONS, Claims
from seatrial.harness.trial.model import Trial
from seatrial.harness.trial.verdict import claims_of, document
from seatrial.harness.workloads import registry as workloads
from seatrial.history import FaultEvent, History, Json, Op, Standstill, StatusSample
from seatrial.inputs import plugins

ALLOW_CODE: Final = "pass --allow-code if you trust this run directory"
RECORDED: Final = "copied from the stored verdict"


def check_run(run: RunDirectory, *, allow_code: bool = False, consistency: str | None = None) -> dict[str, Json]:
    """Return the object of verdict.json for a stored run, whether or not the run finished.

    Results that depend on the live cluster, such as process exits, are copied from the stored verdict.
    `consistency` replaces the level at which the run checked its transactions.

    Raises:
        BadTrial, MalformedRecord, MalformedVerdict, OSError: The directory cannot be read.
    """
    run.reject_outside_links()
    trial, recorded = Trial.load(run.trial), load_summary(run.verdict)
    evidence, problems = _read_evidence(run, trial, recorded)
    if consistency is not None:
        trial = msgspec.structs.replace(trial, consistency=consistency)
    driver = _driver(trial, allow_code)
    with _code(allow_code):
        checkers, more = _history_checkers(trial, driver)
        checks = Checks.of(driver, (), checkers, statuses=evidence.statuses, gap_max_s=trial.unavailability_max_s)
        if not run.verdict.exists() and (crashes := load_crashes(run)):
            more.append(verdict_of_exits(crashes))
        claims = _claims(trial, is_complete=not problems)
        *verdicts, assumptions = checks.judge(evidence, claims=claims, more=more, unfinished=problems)
    repeated = {verdict.checker for verdict in verdicts}
    verdicts += [_copied(one) for one in recorded.checkers if one.checker not in repeated and _is_of_the_cluster(one)]
    # The stored verdict also has the reasons that only the live cluster could show.
    if problems or not any(one.checker == ASSUMPTIONS and one.validity is not Validity.VALID for one in verdicts):
        verdicts = [*(verdict for verdict in verdicts if verdict.checker != ASSUMPTIONS), assumptions]
    if merge(verdicts) is Validity.VALID and recorded.validity == "INVALID" and consistency is None:
        reason = "the run itself was INVALID: the history or the checkers have changed since then"
        verdicts.append(Verdict(checker="stored verdict", validity=Validity.UNKNOWN, reason=reason))
    verdict = document(trial=trial, run=run, verdicts=verdicts, evidence=evidence, started=recorded.started)
    verdict["reached"]["snapshots_installed"] = recorded.reached.snapshots_installed
    verdict["replay"] = recorded.replay or verdict["replay"]
    documented = msgspec.to_builtins(recorded.documented)
    verdict |= {"program": recorded.program} if recorded.program else {}
    return verdict | {"versions": recorded.versions, "documented": documented}


def checkers_of(run: RunDirectory, *, allow_code: bool = False) -> Sequence[Checker]:
    """Return the checkers that a stored run used on its history.

    Checkers that cannot be loaded are omitted. User-defined ones are loaded only if `allow_code` is true.
    """
    run.reject_outside_links()
    trial = Trial.load(run.trial)
    driver = _driver(trial, allow_code)
    with _code(allow_code):
        return _history_checkers(trial, driver)[0]


def _claims(trial: Trial, *, is_complete: bool) -> Claims:
    """Return the claims of a stored trial. Those on user-defined faults are left to the stored verdict."""
    faults = tuple(name for name in trial.faults if not plugins.is_reference(name))
    plan = tuple(fault for fault in trial.plan if not plugins.is_reference(fault["kind"]))
    return claims_of(msgspec.structs.replace(trial, faults=faults, plan=plan), ended_early=not is_complete)


def _code(allowed: bool) -> AbstractContextManager[None]:
    return nullcontext() if allowed else plugins.restricted((), ALLOW_CODE)


def _read_evidence(run: RunDirectory, trial: Trial, recorded: RunSummary) -> tuple[Evidence, list[str]]:
    """Read a stored run's records. Return them with a list of the reasons why they are incomplete, if any."""
    history = read_records(run.history, Op)
    problems = [] if run.verdict.exists() else ["the run was interrupted or is still in progress"]
    gap = next((place for place, op in enumerate(history) if op.index != place), None)
    if gap is not None:
        del history[gap:]
        problems.append(f"event {gap} of its history is missing, and the later events were not checked")
    completed, expected = sum(op.type != "invoke" for op in history), recorded.stats.get("operations")
    if isinstance(expected, int) and completed < expected:
        problems.append(f"the history has only {completed:,} of the {expected:,} operations that the run recorded")
    faults = read_records(run.faults, FaultEvent)
    last_ns = max((records[-1].time_ns for records in (history, faults) if records), default=0)
    faults_s = recorded.stats.get("faults_s")
    evidence = Evidence(
        history=History(history),
        faults=faults,
        statuses=read_records(run.status, StatusSample),
        standstills=read_records(run.standstills, Standstill),
        assertions=assertion_files.stored_in(run),
        nodes=recorded.node_ids or tuple(range(1, trial.nodes + 1)),
        duration_ns=int(faults_s * 1e9 if isinstance(faults_s, float) else min(last_ns, trial.duration_s * 1e9)),
    )
    return evidence, problems


def _driver(trial: Trial, allow_code: bool) -> Driver | None:
    """Return the trial's driver, or None if it cannot be loaded on this host.

    A user-defined driver can run arbitrary code, so it is loaded only if `allow_code` is true.
    """
    is_file = plugins.suffix_of(trial.system) in plugins.SYSTEM_SUFFIXES
    if (is_file or plugins.is_reference(trial.system)) and not allow_code:
        return None
    try:
        return systems.by_name(trial.system, trial.version, trial.options)
    except ValueError:
        return None


def _history_checkers(trial: Trial, driver: Driver | None) -> tuple[list[Checker], list[Verdict]]:
    """Create the checkers of the trial's workloads, and the additional checkers that the trial names.

    Returns them together with an UNKNOWN verdict for each workload or checker that could not be loaded.
    """
    checkers: list[Checker] = []
    unavailable: list[Verdict] = []
    for name in trial.workloads:
        try:
            checkers += _workload_checkers(name, trial, driver)
        except ValueError as error:
            no_driver = f"the driver {trial.system} is not loaded ({ALLOW_CODE}), and " if driver is None else ""
            unavailable.append(Verdict(checker=name, validity=Validity.UNKNOWN, reason=f"{no_driver}{error}"))
    for name in trial.checkers:
        try:
            checkers.append(by_model(name))
        except ValueError as error:
            unavailable.append(Verdict(checker=name, validity=Validity.UNKNOWN, reason=str(error)))
    return checkers, unavailable


def _workload_checkers(name: str, trial: Trial, driver: Driver | None) -> Sequence[Checker]:
    clients = driver.clients if driver else {} if plugins.suffix_of(trial.system) in plugins.SYSTEM_SUFFIXES else None
    level = trial.consistency or (trial.generated.levels.get(name) if trial.generated else None)
    if trial.consistency in REGISTER_LEVELS and trial.generated:  # The transactions keep their own level.
        level = trial.generated.levels.get(name, level)
    return workloads.checkers_of(
        name, read_from=trial.read_from, consistency=level, client=trial.client, clients=clients
    )


def _is_of_the_cluster(checker: CheckerSummary) -> bool:
    """Return whether a checker examines the whole cluster rather than one workload.

    The name shows this: a workload's checker is named "checker (workload)".
    """
    return not checker.checker.endswith(")")


def _copied(checker: CheckerSummary) -> Verdict:
    stored = msgspec.to_builtins(checker) | {"validity": Validity[checker.validity].value}
    verdict = msgspec.convert(stored, Verdict)
    return verdict if verdict.reason else replace(verdict, reason=RECORDED)


def as_check_result(verdict: dict[str, Json], run: RunDirectory) -> dict[str, Json]:
    """Return a run's verdict with the extra keys that `seatrial check --json` prints when it checks a history file."""
    checkers = verdict["checkers"]
    return verdict | {
        "checker": ", ".join(checker["checker"] for checker in checkers),
        "anomalies": [anomaly for checker in checkers for anomaly in checker["anomalies"]],
        "reason": "; ".join(checker["reason"] for checker in checkers if checker["validity"] == "UNKNOWN"),
        "history": str(run.history),
        "warnings": [],
    }
