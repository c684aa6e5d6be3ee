"""Builds the verdict of a run: the content of verdict.json and the output of `--json`.

Invariant: the result is complete before any explanation or report is attempted, and their errors are only noted.
"""

from __future__ import annotations

import json
import math
import platform
import shutil
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import fields, is_dataclass, replace
from functools import partial
from numbers import Integral
from pathlib import Path
from typing import Any

import msgspec

from seatrial import __version__
from seatrial.checkers.base import Anomaly, Evidence, Verdict
from seatrial.checkers.problems import Problem
from seatrial.harness.cluster.cluster import RoutedDriver
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.environments.local.free_space import ROOM_MIN
from seatrial.harness.environments.local.projects import unreached_services
from seatrial.harness.faults.plan import parse_kinds
from seatrial.harness.faults.registry import by_name
from seatrial.harness.output.explain.sentence import explanations
from seatrial.harness.output.explain.story import stories_of
from seatrial.harness.output.explain.timing import crashes_between_states, crashes_within, kinds_at
from seatrial.harness.output.log_lines import read_logs
from seatrial.harness.output.report.client_errors import most_common_errors
from seatrial.harness.output.report.summary import Story
from seatrial.harness.output.rundir import RunDirectory, write_whole
from seatrial.harness.trial.judge.conditions import ASSUMPTIONS, Claims
from seatrial.harness.trial.judge.logged_elections import logged_elections
from seatrial.harness.trial.judge.reached import count_log_lines, reached
from seatrial.harness.trial.judge.result import Result
from seatrial.harness.trial.settings.model import Trial
from seatrial.history import FaultEvent, Json, Op, OpType
from seatrial.inputs import plugins


def claims_of(trial: Trial, *, ended_early: bool = False, observed: Claims | None = None) -> Claims:
    """Return what a VALID of this trial would claim. Raises ValueError if a user-defined fault cannot be loaded.

    If the run `ended_early`, which is reported anyway, its faults are not missed. `observed` holds the results
    of the probes of the live cluster.
    """
    kinds = {by_name(choice.kind).name: "" for choice in parse_kinds(",".join(trial.faults))}
    for fault in sorted(trial.plan, key=lambda fault: fault["at_us"]):
        at_s = fault["at_us"] / 1e6
        too_late = f"it is planned at {at_s:g} s, but the trial lasts {trial.duration_s:g} s"
        kinds.setdefault(by_name(fault["kind"]).name, too_late if at_s >= trial.duration_s else "")
    return replace(observed or Claims(), kinds={} if ended_early else kinds, recovery=True)


def nearly_full(run: RunDirectory) -> str | None:
    """Return a warning if the disk that holds the run's files is nearly full, otherwise None."""
    free = shutil.disk_usage(run.root).free
    warning = f"the disk of {run.root} has {free >> 20} MB free, which may make the nodes reject writes"
    return f"{warning}: choose another with --out" if free < ROOM_MIN else None


def fault_counts(events: Iterable[FaultEvent]) -> tuple[dict[str, int], dict[str, int]]:
    """Return the numbers of injected and of effective faults, by kind."""
    injected: Counter[str] = Counter()
    bit: Counter[str] = Counter()
    for event in events:
        if event.out_of_time:
            continue
        injected[event.fault] += event.type == "inject"
        bit[event.fault] += event.type == "heal" and event.bit is True
    return dict(injected), dict(bit)


def stats_of(evidence: Evidence) -> dict[str, Json]:
    """Count the operations by outcome, and the acknowledged operations by kind."""
    ended = Counter(op.type.value for op in evidence.history if op.type is not OpType.INVOKE)
    acknowledged = Counter(op.f for op in evidence.history if op.type is OpType.OK)
    return {
        "operations": sum(ended.values()),
        **{kind.value: ended[kind.value] for kind in (OpType.OK, OpType.FAIL, OpType.INFO)},
        "acknowledged": dict(sorted(acknowledged.items())),
        "faults_s": round(evidence.duration_ns / 1e9, 3),
    }


def decided(result: Result, evidence: Evidence) -> dict[str, Json]:
    """Return the fields of verdict.json that state the result. Those that `described` fills in are empty."""
    injected, bit = fault_counts(evidence.faults)
    verdicts = result.verdicts
    return {
        "validity": result.validity.name,
        "node_ids": list(evidence.nodes),
        "stats": stats_of(evidence),
        "explanations": [],
        "stories": [],
        "client_errors": [],
        "faults": {"injected": injected, "bit": bit},
        "reached": {},
        "assumptions": [v.reason for v in verdicts if v.checker == ASSUMPTIONS and v.reason],
        "checkers": [_as_json(verdict) for verdict in verdicts],
        "problems": msgspec.to_builtins([*result.problems.values()]),
        "doubts": msgspec.to_builtins([*result.doubts]),
        "not_tested": msgspec.to_builtins([*result.not_tested]),
        "edition_warnings": msgspec.to_builtins([*result.warnings]),
        "established": msgspec.to_builtins([*result.established]),
    }


def _as_json(verdict: Verdict) -> dict[str, Json]:
    """Convert a verdict, in which a user's checker may have put values of any type."""
    named = {field.name: getattr(verdict, field.name) for field in fields(verdict)}
    anomalies = tuple(map(_anomaly_as_json, verdict.anomalies))
    return named | {"validity": verdict.validity.name, "anomalies": anomalies, "stats": _plain(verdict.stats)}


def _anomaly_as_json(anomaly: Anomaly) -> dict[str, Json]:
    """Convert an anomaly, in which a user's checker may have put values of any type."""
    cited: Iterable[Any] = anomaly.ops if isinstance(anomaly.ops, Iterable) else [anomaly.ops]
    indexes = [op.index if isinstance(op, Op) else op for op in cited]
    detail = anomaly.detail if isinstance(anomaly.detail, Mapping) else {"detail": anomaly.detail}
    return {
        "name": str(anomaly.name),
        "message": str(anomaly.message),
        "ops": tuple(int(index) for index in indexes if isinstance(index, Integral)),
        "key": None if anomaly.key is None else str(anomaly.key),
        "node": anomaly.node if isinstance(anomaly.node, int | None) else str(anomaly.node),
        "time_ns": int(anomaly.time_ns) if isinstance(anomaly.time_ns, int | float) else None,
        "detail": _plain(detail),
    }


def _plain(value: object) -> Json:
    """Return the value with everything that JSON lacks replaced by text."""
    if isinstance(value, Mapping):
        return {str(key): _plain(item) for key, item in value.items()}
    if isinstance(value, list | tuple | set | frozenset):
        return [*map(_plain, value)]
    if is_dataclass(value):
        return {field.name: _plain(getattr(value, field.name)) for field in fields(value)}
    if isinstance(value, float) and not math.isfinite(value):
        return repr(value)
    return value if isinstance(value, str | int | float | None) else repr(value)


def amended(verdict: dict[str, Json], what: str, step: Callable[[], Mapping[str, Json] | None]) -> dict[str, Json]:
    """Call `step`, and return a copy of the verdict with the fields that it returns.

    If `step` raises, the copy instead has an entry in `report_errors`, which says that `what` could not be produced.
    """
    try:
        return verdict | dict(step() or {})
    except Exception as error:  # A bug in an explanation or a report must not lose or change the run's result.
        problem = f"{what} could not be produced: {type(error).__name__}: {error}"
        return verdict | {"report_errors": [*verdict.get("report_errors", ()), problem]}


def described(
    verdict: dict[str, Json], verdicts: Sequence[Verdict], evidence: Evidence, logs: RunDirectory | None = None
) -> dict[str, Json]:
    """Return the content of verdict.json with the fields that describe the result, which `decided` leaves empty.

    These are the explanations of the anomalies, the clients' errors, and the situations that the run reached. Each is
    computed separately, so that an error in one loses only that field. `logs` has the nodes' whole logs, if the verdict
    names no run directory.
    """
    run = RunDirectory(Path(verdict["run_directory"])) if verdict.get("run_directory") else None

    def stories() -> list[Story]:
        problems = msgspec.convert(verdict["problems"], list[Problem])
        elections = logged_elections(run) if run else ()
        with_logs = run or logs
        return stories_of(
            problems, verdicts, evidence, elections, partial(read_logs, with_logs) if with_logs else tuple
        )

    compute_by_field: dict[str, Callable[[], object]] = {
        "explanations": lambda: explanations(verdicts, evidence),
        "stories": stories,
        "client_errors": lambda: most_common_errors(evidence.history),
        "reached": lambda: reached(evidence, verdicts),
    }
    for key, compute in compute_by_field.items():
        verdict = amended(verdict, f"the field `{key}`", partial(_compute_field, key, compute))
    return verdict


def _compute_field(key: str, compute: Callable[[], object]) -> dict[str, Json]:
    return {key: msgspec.to_builtins(compute())}


def results(verdicts: Sequence[Verdict], evidence: Evidence, logs: RunDirectory | None = None) -> dict[str, Json]:
    """Return the fields of verdict.json that come from the records, the verdicts and the nodes' whole `logs`."""
    result_fields = decided(Result.of(verdicts, evidence.history), evidence)
    return described(result_fields, verdicts, evidence, logs)  # This adds the explanations to the bare result.


def document(*, trial: Trial, run: RunDirectory, result: Result, evidence: Evidence, started: str) -> dict[str, Json]:
    """Return the JSON object of a trial's verdict.json, without the fields of `described` and `with_system`."""
    return {
        "validity": None,  # This places it first.
        "seed": trial.seed,
        "replay": trial.command(run.trial),
        "system": trial.system + (f" {trial.version}" if trial.version else ""),
        "nodes": trial.nodes,
        "environment": trial.environment,
        "started": started,
        "duration_s": trial.duration_s,
        "workloads": list(trial.workloads),
        "options": dict(trial.options),
        "deletions": trial.deletions,
        "tunables": trial.tunables or {},
        **decided(result, evidence),
        "run_directory": str(run.root),
        "report": str(run.report),
    }


def with_system(
    verdict: dict[str, Json], driver: Driver, run: RunDirectory, result: Result, evidence: Evidence
) -> dict[str, Json]:
    """Return the verdict with the fields that require the driver: versions, snapshots and documented behavior."""
    host = f"{platform.system()} {platform.release()} {platform.machine()}"
    versions = {"seatrial": __version__, "python": platform.python_version(), "host": host}
    if version := driver.program_version or driver.version:
        versions = {driver.name: version} | versions
    if older := driver.older_build:
        versions["upgraded from"] = older.program_version or older.version or older.program or older.name
    versions |= driver.image_digests
    verdict |= {"program": driver.program_path} if driver.program_path else {}
    if pattern := driver.log_events.get("snapshot-installed"):
        verdict["reached"]["snapshots_installed"] = count_log_lines(run, evidence.nodes, pattern)
    if evidence.faults and (unreached := unreached_services(driver, evidence.faults)):
        verdict["reached"]["services_without_faults"] = unreached
    if isinstance(driver, RoutedDriver):
        verdict["reached"] |= driver.reached()
    return verdict | {"versions": versions} | documented_fields(driver, result, evidence)


def documented_fields(driver: Driver, result: Result, evidence: Evidence) -> dict[str, Json]:
    """Return the fields that quote the statements by which the system's documentation allows problems of the run.

    Each anomaly is judged by the faults at its time, and then by each crash that can have caused it alone.
    """
    failures: dict[str, str] = {}

    def statement_for(anomaly: Anomaly) -> str:
        suspects = [kinds_at(anomaly, evidence), *({kind} for kind in sorted(crashes_within(anomaly, evidence)))]
        try:
            statements = [driver.documented(anomaly.name, kinds) for kinds in suspects]
            if crashes := crashes_between_states(anomaly, evidence):
                statements.append(driver.documented("lost-write", crashes))
        except Exception as error:  # A mistake in a user's driver must neither lose the verdict nor excuse a problem.
            failures[anomaly.name] = f"the driver's method `documented` failed: {plugins.where(error)}"
            return ""
        return str(next(filter(None, statements), ""))

    problems = [*result.with_documented(statement_for, evidence).problems.values()]
    statements = {problem.signature.anomaly: problem.documented for problem in problems if problem.documented}
    by_statement: dict[str, list[str]] = {}
    for name, statement in (statements | failures).items():
        by_statement.setdefault(statement, []).append(name)
    documented = [{"anomalies": names, "statement": statement} for statement, names in by_statement.items()]
    return {"problems": msgspec.to_builtins(problems), "documented": documented}


def relocate(run: RunDirectory, replay: str) -> None:
    """Rewrite the verdict and the report of a run that another host made, so that they name its new directory."""
    paths = {"replay": replay, "run_directory": str(run.root), "report": str(run.report)}
    write_with_report(run, json.loads(run.verdict.read_bytes()) | paths)


def write(run: RunDirectory, verdict: Mapping[str, Json]) -> None:
    write_whole(run.verdict, json.dumps(verdict, indent=1) + "\n")


def write_with_report(run: RunDirectory, verdict: dict[str, Json]) -> dict[str, Json]:
    """Write verdict.json and then the HTML report, and return the verdict.

    If the report fails, the returned verdict has the error and no report, and verdict.json is written again.
    """
    from seatrial.harness.output.report.html import render  # It is imported late, because few pytest tests need it.

    write(run, verdict)
    # `amended` catches an exception from `render`, and appends it to `report_errors`.
    after_report = amended(verdict, "the report", lambda: {"report": str(render(run))})
    has_report_failed = after_report.get("report_errors") != verdict.get("report_errors")
    if not has_report_failed:
        return verdict
    after_report["report"] = None
    with suppress(OSError):  # The verdict.json that was written above already has the result.
        write(run, after_report)
    return after_report
