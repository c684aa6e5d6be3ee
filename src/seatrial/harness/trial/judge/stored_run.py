"""Checks a run directory again, with the checkers, key scopes and consistency levels of the run itself.

Invariant: the directory may come from another user, so the Python code that it names is loaded only on request. A
check that requires such code is UNKNOWN, and its reason names the option.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, replace
from typing import Final

import msgspec

from seatrial.checkers.base import Checker, Evidence, Validity, Verdict
from seatrial.checkers.problems import Doubt, DoubtKind
from seatrial.checkers.registry import by_model
from seatrial.checkers.stops import Stop, StopKind
from seatrial.checkers.weak_registers import REGISTER_LEVELS
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.drivers import registry as systems
from seatrial.harness.output import assertion_files
from seatrial.harness.output.report.loading import read_records
from seatrial.harness.output.report.summary import CheckerSummary, RunSummary, load_summary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge import departures
from seatrial.harness.trial.judge.checking import Checks, judge
from seatrial.harness.trial.judge.conditions import ASSUMPTIONS, Claims
from seatrial.harness.trial.judge.prefixes import UNFINISHED, for_prefix
from seatrial.harness.trial.judge.result import Result, signature_of
from seatrial.harness.trial.judge.run_record import FORMAT, Observations, RunRecord, load_crashes
from seatrial.harness.trial.judge.seen_damage import operations_in
from seatrial.harness.trial.judge.verdict import claims_of, described, document, documented_fields
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.workloads import registry as workloads
from seatrial.history import FaultEvent, History, Json, Op, Standstill, StatusSample
from seatrial.inputs import plugins

ALLOW_CODE: Final = "pass --allow-code if you trust this run directory"
RECORDED: Final = "copied from the stored verdict"
CONDITIONS: Final = (DoubtKind.CONDITION, DoubtKind.FAULT_WITHOUT_EFFECT)


@dataclass(frozen=True, slots=True)
class _Unloaded:
    """A checker that could not be loaded, or cannot judge this run."""

    name: str
    reason: str

    def check(self, evidence: Evidence) -> Verdict:
        return Verdict(checker=self.name, validity=Validity.UNKNOWN, reason=self.reason)


def check_run(run: RunDirectory, *, allow_code: bool = False, consistency: str | None = None) -> dict[str, Json]:
    """Return the object of verdict.json for a stored run, whether or not the run finished.

    `consistency` replaces the level at which the run checked its transactions.

    Raises:
        BadTrial, MalformedRecord, MalformedVerdict, OSError: The directory cannot be read.
    """
    run.reject_outside_links()
    trial, recorded, observed = Trial.load(run.trial), load_summary(run.verdict), Observations.load(run)
    evidence, problems = _read_evidence(run, trial, recorded, observed)
    if consistency is not None:
        trial = msgspec.structs.replace(trial, consistency=consistency)
    driver = _driver(trial, allow_code)
    with _code(allow_code):
        checkers = _history_checkers(trial, driver)
        is_cut_off = observed is None and not run.verdict.exists()
        if is_cut_off:
            checkers = [for_prefix(checker) or _Unloaded(checker.name, UNFINISHED) for checker in checkers]
        system = driver if observed is None else observed.statuses
        checks = Checks.of(system, (), checkers, statuses=evidence.statuses, gap_max_s=trial.unavailability_max_s)
        if is_cut_off:
            checks = replace(checks, cluster=[checker for checker in checks.cluster if for_prefix(checker)])
        if observed is None:
            result = Result.of(_judge_without_observations(run, trial, evidence, checks, problems), evidence.history)
        else:
            observed = replace(observed, stops=[*observed.stops, *problems])
            result = judge(RunRecord(evidence, load_crashes(run), observed), checks)
    if result.validity is Validity.VALID and recorded.validity == "INVALID" and consistency is None:
        reason = "the run itself was INVALID: the history or the checkers have changed since then"
        verdicts = [*result.verdicts, Verdict(checker="stored verdict", validity=Validity.UNKNOWN, reason=reason)]
        result = replace(result, verdicts=verdicts, doubts=[Doubt(DoubtKind.UNDECIDED, reason)])
    statements = {problem.signature: problem.documented for problem in recorded.problems}
    result = result.with_documented(lambda anomaly: statements.get(signature_of(anomaly), ""), evidence)
    verdict = document(trial=trial, run=run, result=result, evidence=evidence, started=recorded.started)
    verdict = described(verdict, result.verdicts, evidence)
    verdict["reached"]["snapshots_installed"] = recorded.reached.snapshots_installed
    verdict["replay"] = recorded.replay or verdict["replay"]
    documented = msgspec.to_builtins(recorded.documented)
    verdict |= {"program": recorded.program} if recorded.program else {}
    verdict |= {"versions": recorded.versions, "documented": documented}
    if driver is not None and not run.verdict.exists():  # No stored verdict says what the system documents.
        verdict |= documented_fields(driver, result, evidence)
    has_earlier_rules = run.verdict.exists() and (observed is None or observed.format < FORMAT)
    if has_earlier_rules and consistency is None:
        verdict |= _change_of_rules(recorded, result)
    return verdict


def _change_of_rules(recorded: RunSummary, result: Result) -> dict[str, Json]:
    """Return the keys that show both verdicts, if today's rules reject something that the run's own rules did not."""
    today = result.validity.name
    warned = {warning.signature.anomaly for warning in recorded.unfailed_problems}
    warned -= {warning.signature.anomaly for warning in result.warnings}
    # A check that is undecided because the user's code was not loaded is no change of the rules.
    misses_a_condition = any(doubt.kind in CONDITIONS for doubt in result.doubts)
    is_rejected = result.validity is Validity.INVALID or (misses_a_condition and recorded.validity == "VALID")
    if today == recorded.validity or not (warned or is_rejected):
        return {}
    then = f"{recorded.validity}, with a warning of {', '.join(sorted(warned))}" if warned else recorded.validity
    sentence = f"the rules have changed since this run: its stored verdict is {then}; by today's rules it is {today}"
    return {"stored_validity": recorded.validity, "rules_changed": sentence}


def _judge_without_observations(
    run: RunDirectory, trial: Trial, evidence: Evidence, checks: Checks, problems: Sequence[Stop]
) -> list[Verdict]:
    """Judge a run that was cut short, or stored no observations.

    The results that depend on the live cluster are copied from the stored verdict, if there is one. `problems` are the
    reasons why the run's records are incomplete.
    """
    exits = None  # A stored verdict already has the result for the exits, which is copied below.
    claims = _claims(trial, is_complete=not problems)
    if not run.verdict.exists():
        exits = load_crashes(run) or None
        claims = replace(claims, operations=operations_in(run))
    observed = Observations(claims=claims, stops=problems)
    # Because there are claims, the last verdict is the one on the assumptions: whether the run tested enough.
    *verdicts, new_assumptions = judge(RunRecord(evidence, exits, observed), checks).verdicts
    verdicts += _stored_cluster_verdicts(run, except_checkers={verdict.checker for verdict in verdicts})
    failed_checkers = {verdict.checker for verdict in verdicts if verdict.validity is not Validity.VALID}
    # The live run saw more than its records show, so its finding that it tested too little is kept. But if the records
    # have `problems`, only the new verdict reports those.
    keeps_stored_assumptions = ASSUMPTIONS in failed_checkers and not problems
    if not keeps_stored_assumptions:
        verdicts = [verdict for verdict in verdicts if verdict.checker != ASSUMPTIONS]
        verdicts.append(new_assumptions)
    if departures.ENGINE in failed_checkers:
        # The engine of `--env exact` refused a syscall, which may have caused the violations. INVALID becomes UNKNOWN.
        return [departures.excuse(verdict) for verdict in verdicts]
    return verdicts


def _stored_cluster_verdicts(run: RunDirectory, *, except_checkers: Collection[str]) -> list[Verdict]:
    """Return the verdicts in the run's verdict.json that are about the whole cluster, and not about one workload."""
    verdicts = []
    for stored in load_summary(run.verdict).checkers:
        is_about_a_workload = stored.checker.endswith(")")  # Such a checker is named "checker (workload)".
        if not is_about_a_workload and stored.checker not in except_checkers:
            verdicts.append(_copied(stored))
    return verdicts


def checkers_of(run: RunDirectory, *, allow_code: bool = False) -> Sequence[Checker]:
    """Return the checkers that a stored run used on its history.

    Checkers that cannot be loaded are omitted. User-defined ones are loaded only if `allow_code` is true.
    """
    run.reject_outside_links()
    trial = Trial.load(run.trial)
    driver = _driver(trial, allow_code)
    with _code(allow_code):
        return [one for one in _history_checkers(trial, driver) if not isinstance(one, _Unloaded)]


def _claims(trial: Trial, *, is_complete: bool) -> Claims:
    """Return the claims of a stored trial. Those on user-defined faults are left to the stored verdict."""
    faults = tuple(name for name in trial.faults if not plugins.is_reference(name))
    plan = tuple(fault for fault in trial.plan if not plugins.is_reference(fault["kind"]))
    return claims_of(msgspec.structs.replace(trial, faults=faults, plan=plan), ended_early=not is_complete)


def _code(allowed: bool) -> AbstractContextManager[None]:
    return nullcontext() if allowed else plugins.restricted((), ALLOW_CODE)


def _read_evidence(
    run: RunDirectory, trial: Trial, recorded: RunSummary, observed: Observations | None
) -> tuple[Evidence, list[Stop]]:
    """Read a stored run's records. Return them with a list of the reasons why they are incomplete, if any."""
    history = read_records(run.history, Op)
    problems = [] if observed or run.verdict.exists() else ["the run was interrupted or is still in progress"]
    gap = next((place for place, op in enumerate(history) if op.index != place), None)
    if gap is not None:
        del history[gap:]
        problems.append(f"event {gap} of its history is missing, and the later events were not checked")
    completed, expected = sum(op.type != "invoke" for op in history), recorded.stats.get("operations")
    if isinstance(expected, int) and completed < expected:
        problems.append(f"the history has only {completed:,} of the {expected:,} operations that the run recorded")
    elif observed and len(history) < observed.events:
        problems.append(f"the history has only {len(history):,} of the {observed.events:,} recorded events")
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
    if observed is not None:
        evidence = replace(evidence, nodes=observed.nodes, duration_ns=observed.faults_ns)
    return evidence, [Stop(StopKind.RECORDS_MISSING, text) for text in problems]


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


def _history_checkers(trial: Trial, driver: Driver | None) -> list[Checker]:
    """Create the checkers of the trial's workloads, and the additional checkers that the trial names."""
    checkers: list[Checker] = []
    for name in trial.workloads:
        try:
            checkers += _workload_checkers(name, trial, driver)
        except ValueError as error:
            no_driver = f"the driver {trial.system} is not loaded ({ALLOW_CODE}), and " if driver is None else ""
            checkers.append(_Unloaded(name, f"{no_driver}{error}"))
    for name in trial.checkers:
        try:
            checkers.append(by_model(name))
        except ValueError as error:
            checkers.append(_Unloaded(name, str(error)))
    return checkers


def _workload_checkers(name: str, trial: Trial, driver: Driver | None) -> Sequence[Checker]:
    clients = driver.clients if driver else {} if plugins.suffix_of(trial.system) in plugins.SYSTEM_SUFFIXES else None
    level = trial.consistency or (trial.generated.levels.get(name) if trial.generated else None)
    if trial.consistency in REGISTER_LEVELS and trial.generated:  # The transactions keep their own level.
        level = trial.generated.levels.get(name, level)
    return workloads.checkers_of(
        name, read_from=trial.read_from, consistency=level, client=trial.client, clients=clients
    )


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
        "warnings": [verdict["rules_changed"]] if "rules_changed" in verdict else [],
    }
