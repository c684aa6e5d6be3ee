"""Converts an exploration to its JSON verdict, and writes the run directory with one directory for each finding."""

from __future__ import annotations

import hashlib
import json
import math
import os
import shlex
import shutil
import statistics
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from seatrial.checkers import assertions
from seatrial.checkers.base import Validity
from seatrial.harness.explore import damage, provenance
from seatrial.harness.explore.bug_report import ending, format_report, shortened
from seatrial.harness.explore.confirmation import Confirmation
from seatrial.harness.explore.explorer import Exploration
from seatrial.harness.explore.findings import Finding, describe
from seatrial.harness.explore.logs import LINE_MAX, complaint_in
from seatrial.harness.explore.node_bench import SECOND_START
from seatrial.harness.explore.plan import Plan
from seatrial.harness.explore.records import MODES, NOT_SITES, Harm, Injection, Outcome, Site, strongest_mode
from seatrial.harness.explore.reproducer import Script
from seatrial.harness.explore.severity import severity_of
from seatrial.harness.explore.subject import Subject
from seatrial.harness.local.persistence import Tree
from seatrial.harness.report.html import render_exploration
from seatrial.harness.rundir import write_whole
from seatrial.inputs.terminal import printable_line
from seatrial.inputs.wording import plural

PASSED, NOT_REACHED, REMARK, UNKNOWN, FAILED = STATUSES = ("passed", "not reached", "remark", "unknown", "failed")
OPERATIONS_SHOWN: Final = 8
ESTIMATE_MARGIN: Final = 2  # The remaining experiments may reveal further sites.
RECIPE: Final = "replay.json"


class Recipe(msgspec.Struct, frozen=True, kw_only=True, rename={"subject": "target"}):
    """The content of replay.json, which is everything that `--replay` needs."""

    subject: Subject
    trail: tuple[Injection, ...]
    symptom: str
    description: str
    replays: bool | None = None  # Whether a replay reproduced the finding when it was stored.
    origin: str = ""  # A digest of the original paths, which keeps the findings of two copies of a store apart.


def write_results(result: Exploration, root: Path) -> dict[str, Any]:
    """Write verdict.json, report.html, the trace and the findings, and return the verdict."""
    write_whole(root / "trace.txt", "".join(_trace(result)))
    for name in ("findings", "remarks"):  # A resumed exploration keeps those of the run before it.
        if (root / name).exists():
            shutil.rmtree(root / f"earlier-{name}", ignore_errors=True)
            (root / name).rename(root / f"earlier-{name}")
    confirmed = _distinct(result)
    remarks = [one for one in result.findings if one.first.is_remark]
    findings = [_write_finding(result, one, root / "findings" / str(n)) for n, one in enumerate(confirmed, 1)]
    noted = [_write_finding(result, one, root / "remarks" / str(n)) for n, one in enumerate(remarks, 1)]
    verdict = _verdict(result, root, coverage_of(result.plan, confirmed, remarks), findings, noted)
    write_whole(root / "verdict.json", json.dumps(verdict, indent=1))
    write_whole(root / "report.html", render_exploration(verdict))
    return verdict


def _problems(result: Exploration, coverage: Mapping[str, Any]) -> list[str]:
    """Return the reasons why the exploration cannot be VALID, apart from its findings."""
    problems = [outcome.error for _, outcome in result.plan.outcomes() if outcome.error]
    for finding in result.findings:
        first = finding.first
        if not first.is_remark and not result.confirmation(finding):
            problems.append(f"no time to confirm: {describe(first.symptom.kind, first.entry.experiment.trail)}")
    if result.earlier_findings:
        problems.append("no time to repeat all earlier findings")
    problems += gaps_in(coverage)
    if result.assertions and result.assertions.validity is Validity.UNKNOWN:
        problems.append(result.assertions.reason)
    return list(dict.fromkeys(problems))


def _needed_s(result: Exploration) -> int:
    """Estimate the budget with which a resumed exploration runs the experiments that VALID requires."""
    if not (required := result.plan.required()):
        return 0
    each_s = statistics.mean([outcome.seconds for _, outcome in result.plan.outcomes() if outcome.seconds] or [0])
    return math.ceil(ESTIMATE_MARGIN * (result.recording_s + len(required) * each_s / result.jobs))


def _verdict(
    result: Exploration,
    root: Path,
    coverage: Mapping[str, Any],
    findings: Sequence[Mapping[str, Any]],
    remarks: Sequence[Mapping[str, Any]],
) -> dict[str, Any]:
    problems = _problems(result, coverage)
    recording = result.assertions
    faultless = [{"name": one.name, "message": one.message} for one in (recording.anomalies if recording else ())]
    validity = "INVALID" if findings or faultless else "UNKNOWN" if problems else "VALID"
    reason = "; ".join(problems[:3])
    # These entries have the layout of a trial's verdict, so that the JUnit writer gives each finding a test case.
    checkers = [{"checker": "assertions", "validity": validity, "anomalies": faultless}] if faultless else []
    for n, one in enumerate(findings, 1):
        anomalies = [{"name": one["symptom"], "message": f"{one['title']}. {one['description']}"}]
        checkers.append(
            {"checker": f"finding {n}", "validity": validity, "anomalies": anomalies, "replay": one["replay"]}
        )
    verdict: dict[str, Any] = {
        "validity": validity,
        "reason": reason,
        "system": result.subject.system if result.subject.program is None else result.subject.program.command,
        "version": result.version,
        "options": result.subject.effective_options(),
        "workload": result.subject.workload_name(),
        "nodes": result.subject.nodes,
        "seed": result.subject.seed,
        "replay": result.subject.command(),
        "run_directory": str(root),
        "report": str(root / "report.html"),
        "seconds": round(result.budget.spent_s, 1),
        "needed_s": _needed_s(result),
        "resume": shlex.join(["seatrial", "explore", "--resume", str(root)]) if coverage["left"] else None,
        "findings": findings,
        "remarks": remarks,
        "problems": problems,
        "notes": result.notes,
        "coverage": coverage,
        "checkers": checkers or [{"checker": "explore", "validity": validity, "anomalies": [], "reason": reason}],
    }
    verdict["summary"] = "".join(f"Without any fault, {one['message']}. " for one in faultless) + summarize(verdict)
    asserted = (recording.stats if recording else None, *(one.assertions for _, one in result.plan.outcomes()))
    if merged := assertions.merged(filter(None, asserted)):
        verdict |= {"assertions": merged, "summary": f"{verdict['summary']} Assertions: {assertions.describe(merged)}."}
    return verdict


def _distinct(result: Exploration) -> list[Finding]:
    """Return the confirmed findings, the most harmful first. Those with the same cause become one."""
    confirmed = [(finding, found) for finding in result.findings if (found := result.confirmation(finding))]
    by_cause: dict[tuple[str, ...], Finding] = {}
    for finding, found in sorted(confirmed, key=lambda pair: severity_of(*pair).rank):
        cause = found.cause(finding.first.symptom.kind)
        by_cause.setdefault(cause.key, Finding()).failures.extend(finding.failures)
    return list(by_cause.values())


def gaps_in(coverage: Mapping[str, Any]) -> list[str]:
    """Return the reasons why an exploration without findings has tested too little to be VALID."""
    if coverage["left"] and coverage["experiments"] == 1:
        return ["the budget ended during the recording"]
    gaps = [f"no fault of these modes was injected: {', '.join(coverage['untried'])}"] if coverage["untried"] else []
    if not coverage["untried"] and not coverage["tried"]:
        gaps.append("none of the fault modes applies to a file operation of this workload")
    if coverage["uncrashed"]:
        gaps.append(f"the program was not yet crashed at {plural(coverage['uncrashed'], 'site')}")
    if 2 * coverage["not_triggered"] > coverage["live_experiments"]:
        gaps.append("most faults were not injected, because the program did not repeat the operation")
    return gaps


def _trace(result: Exploration) -> Iterator[str]:
    for node, run in enumerate(result.recorded, 1):
        if len(result.recorded) > 1:
            yield f"node {node}\n"
        yield from (
            f"{index:5} {one.phase or '-'}: {printable_line(one.describe())}\n"
            for index, one in enumerate(run.operations)
        )


def _write_finding(result: Exploration, finding: Finding, directory: Path) -> dict[str, Any]:
    first = finding.first
    whole = result.confirmation(finding) or Confirmation(trail=first.entry.experiment.trail, outcome=first.outcome)
    found = whole.shortest or whole
    outcome = found.outcome
    assert outcome.state is not None
    assert outcome.launch is not None
    trail = found.trail
    symptom = outcome.symptom(first.symptom.kind)
    mode = MODES[strongest_mode(trail)]
    description = describe(symptom.kind, trail)
    severity = severity_of(finding, whole)
    Tree(outcome.state.operations).lay_out(directory / "data")
    write_whole(directory / "node.log", "".join(f"--- {title}\n{log}" for title, log in outcome.logs))
    recipe = Recipe(
        subject=provenance.copy_code(result.subject, directory),
        trail=whole.trail,  # The whole workload is the better test of a fix.
        symptom=symptom.kind,
        description=description,
        replays=found.replays,
        origin=hashlib.sha256(msgspec.json.encode(result.subject.with_absolute_paths())).hexdigest()[:16],
    )
    write_whole(directory / RECIPE, msgspec.json.format(msgspec.json.encode(recipe)).decode())
    provenance.remember((directory / RECIPE).read_bytes(), directory, result.subject)
    dropped = {one.file: one.describe() for one in damage.dropped(outcome.state)}
    others = dict.fromkeys(one.fault.describe() for one in finding.failures)
    data = str(directory.absolute() / "data")
    described: dict[str, Any] = {
        "title": found.cause(symptom.kind).title,
        "description": description,
        "severity": severity.word,
        "harm": severity.value,
        "exit_status": outcome.state.steps[0].completion.value if result.subject.program else None,
        "symptom": symptom.kind,
        "mode": trail[-1].mode,
        "site": trail[-1].at._asdict(),
        "phases": list(dict.fromkeys([trail[-1].at.phase, *(one.fault.at.phase for one in finding.failures)])),
        "second_start": found.second_start,
        "damaged": _damaged(outcome, trail[-1], found.culprit),
        "certainty": mode.certainty,
        "file_systems": found.file_systems or mode.file_systems,
        "confirmed": found.how,
        "details": list(symptom.details),
        "log_line": _cause(outcome, trail[-1], result.routine),
        "last_log_line": complaint_in(outcome.logs[-1][1], result.routine),
        "version": result.version,
        "script": None,
        "last_operations": _last_operations(outcome),
        "not_on_disk": list(dropped.values())[-OPERATIONS_SHOWN:],
        "experiments": len(finding.failures),
        "first_experiment": min(one.entry.number for one in finding.failures),
        "also_after": [text for text in others if text != trail[-1].describe()],
        "node": outcome.node,
        "command": shlex.join(word.replace("$DATA", data) for word in outcome.launch.argv),
        "directory": str(directory),
        "replay": shlex.join(["seatrial", "explore", "--replay", str(directory)]),
    }
    if found.how is not None:
        if result.subject.nodes == 1:
            described["script"] = Script(result, found, recipe.subject).write(directory, described)
        write_whole(directory / "REPORT.md", format_report(result.subject, trail, outcome, described))
    write_whole(directory / "finding.txt", "\n".join(format_finding(described, limit=None)) + "\n")
    return described


def _cause(outcome: Outcome, fault: Injection, routine: Collection[str]) -> str:
    """Return the log line that names the cause: the reaction to an injected error, or else the last complaint."""
    if fault.is_error and len(outcome.logs) > 1:
        lines = outcome.logs[-2 - (outcome.logs[-1][0] == SECOND_START)][1].splitlines()
        texts = [os.strerror(one.error).lower() for one in (outcome.state.before if outcome.state else ()) if one.error]
        if reports := [line for line in lines if any(text in line.lower() for text in texts)]:
            return complaint_in(reports[0]) or reports[0][:LINE_MAX]
    return complaint_in("\n".join(log for _, log in outcome.logs), routine)


def _damaged(outcome: Outcome, fault: Injection, culprit: str | None) -> list[str]:
    """Describe each damaged file once. If one file alone causes the failure, describe only that file."""
    assert outcome.state is not None
    files = damage.differences(outcome.state)
    if culprit is not None:
        return [f"{culprit} {files[culprit]} (this alone causes the failure)"]
    if not files and fault.is_error:
        # Only a file that existed before the error can have held the data.
        failed = max((index for index, one in enumerate(outcome.state.before) if one.error), default=0)
        old = Tree(outcome.state.before[:failed]).paths()
        hit = ((one.target or one.path, one.kind) for one in damage.reaction(outcome.state))
        files = {path: f"was {damage.DESTRUCTIVE[kind]} after the error" for path, kind in hit if path in old}
    if not files and fault.mode == "kill" and not fault.graceful:
        tree = Tree(outcome.state.operations)
        last = next((one for one in reversed(outcome.state.before) if one.kind not in NOT_SITES), None)
        if last and last.kind in ("create", "truncate") and last.file in tree.files and not tree.files[last.file].size:
            files = {last.path: "is empty"}
    return [f"{path} {text}" for path, text in files.items()]


def _last_operations(outcome: Outcome) -> list[str]:
    """Return the last file operations before the crash, or those around the injected error."""
    assert outcome.state is not None
    shown = [one for one in outcome.state.before if one.error or not (one.external or one.kind in NOT_SITES)]
    failed = next((index for index in reversed(range(len(shown))) if shown[index].error), None)
    if failed is None:
        return [one.describe() for one in shown[-OPERATIONS_SHOWN:]]
    # When a node destroys data in reaction to an error, it usually removes or truncates a file.
    reaction = damage.reaction(outcome.state) or shown[failed + 1 :]
    return list(dict.fromkeys(one.describe() for one in (shown[failed], *reaction)))[:OPERATIONS_SHOWN]


def format_finding(finding: Mapping[str, Any], *, limit: int | None) -> list[str]:
    """Return a finding as lines of text. With a limit, the lists are shortened for a terminal."""
    details, others = finding["details"], finding["also_after"]
    is_command = finding["symptom"] == Harm.CHECK_FAILS
    sections = {
        "effect": [finding["description"]],
        "severity": [f"{finding['severity']}: {finding['harm']}"],
        "the command": [ending(finding["exit_status"])] if is_command else [],
        "observed": shortened(details, limit),
        "second start": {True: ["succeeds"], False: ["fails too"], None: []}[finding["second_start"]],
        "output" if is_command else "node log": [finding["log_line"]] if finding["log_line"] not in details[0] else [],
        "operations": finding["last_operations"][0 if limit is None or MODES[finding["mode"]].fails else -limit :],
        "damaged": shortened(finding["damaged"], limit),
        "phases": [", ".join(finding["phases"])] if len(finding["phases"]) > 1 else [],
        "certainty": [f"{finding['certainty']}; file systems: {finding['file_systems']}"],
        "confirmed": [finding["confirmed"]] if finding["confirmed"] else [],
        "also after": others if limit is None or not others else [plural(len(others), "other fault")],
        "start by hand": [finding["command"]] if limit is None else [],
        "bug report": [f"{finding['directory']}/REPORT.md"] if finding["confirmed"] else [],
        "replay": [finding["replay"]],
    }
    lines = [f"   {'' if n else name:<14}{line}" for name, lines in sections.items() for n, line in enumerate(lines)]
    return [printable_line(line) for line in (finding["title"], *lines)]


def _status(outcome: Outcome | None) -> str:
    if outcome is None or not outcome.reached:
        return NOT_REACHED
    return UNKNOWN if outcome.error or outcome.symptoms else PASSED


def coverage_of(plan: Plan, findings: Collection[Finding], remarks: Collection[Finding]) -> dict[str, Any]:
    """Return the sites and modes that received a fault, and those that did not."""
    entries = plan.entries
    verdicts = ((REMARK, remarks), (FAILED, findings))
    judged = {one.entry: status for status, groups in verdicts for group in groups for one in group.failures}
    rows: dict[Site, dict[str, str]] = {site: {} for site in plan.sites}
    for entry in entries:
        status = judged.get(entry) or _status(entry.outcome)
        for site, mode in entry.cells:
            rows[site][mode] = max(status, rows[site].get(mode, PASSED), key=STATUSES.index)
    outcomes = plan.outcomes()
    crashes = [one.seconds for entry, one in outcomes if not (entry.experiment.pending or one.symptoms or one.error)]
    phases = list(dict.fromkeys(site.phase for site in rows))
    injected = [entry for entry, one in outcomes if one.reached and not one.error]
    tried = {mode for entry in injected for _, mode in entry.cells}
    planned = {mode for entry in entries for _, mode in entry.cells}
    rows = {site: cells for site, cells in rows.items() if cells}
    return {
        "sites": len(rows),
        "sites_reached": len({site for entry in injected for site, _ in entry.cells}),
        "uncrashed": len(plan.uncrashed()),
        "tried": [mode for mode in plan.modes if mode in tried],
        "untried": [mode for mode in plan.modes if mode in planned - tried],
        "inapplicable": [mode for mode in plan.modes if mode not in planned],
        "live_experiments": sum(bool(entry.experiment.pending) for entry, _ in outcomes),
        "experiments": len(outcomes),
        "not_triggered": sum(not outcome.reached for _, outcome in outcomes),
        "left": dict(Counter(one.experiment.mode for one in entries if one.outcome is None and not one.skipped)),
        "skipped": sum(entry.skipped for entry in entries),
        "experiment_s": round(statistics.median(crashes), 3) if crashes else None,
        "modes": plan.modes,
        "map": [_row(plan, site, rows[site]) for site in sorted(rows, key=lambda s: phases.index(s.phase))],
    }


def _row(plan: Plan, site: Site, cells: Mapping[str, str]) -> dict[str, Any]:
    label, previous = (plan.names.get(one) or one for one in (site.label, site.previous))
    return site._asdict() | {"shown": label, "shown_previous": previous, "cells": cells}


def headline(verdict: Mapping[str, Any]) -> str:
    """Return the number of findings and the extent of an exploration in one sentence."""
    coverage, findings = verdict["coverage"], verdict["findings"]
    found = plural(len(findings), "finding") if findings else "No findings"
    if minor := sum(one["severity"] == "minor" for one in findings):
        found += f" ({minor} minor)"
    experiments = plural(coverage["experiments"], "experiment")
    if left := sum(coverage["left"].values()):
        experiments = f"{coverage['experiments']:,} of about {coverage['experiments'] + left:,} experiments"
    sites = f"{coverage['sites_reached']} of {plural(coverage['sites'], 'site')}"
    return f"{found} in {experiments} at {sites} ({verdict['seconds']:.0f} s)."


def extent(verdict: Mapping[str, Any]) -> dict[str, str]:
    """Return what an exploration has tried and what it has left, as sentences by their topic."""
    coverage = verdict["coverage"]
    titles = {"tried": "Modes", "untried": "Not tried", "inapplicable": "Not applicable"}
    lines = {
        "faults": " ".join(f"{title}: {', '.join(coverage[key])}." for key, title in titles.items() if coverage[key])
    }
    if count := coverage["not_triggered"]:
        who = "command" if verdict["workload"] == "command" else "node"
        lines["missed"] = f"In {plural(count, 'experiment')}, the {who} did not repeat the operation."
    if left := sum(coverage["left"].values()):
        needs = (
            f" Covering every site and mode needs about {verdict['needed_s']} s more." if verdict["needed_s"] else ""
        )
        lines["budget"] = f"The budget ended with {left} experiments left.{needs}"
        lines["resume"] = f"Continue with `{verdict['resume']}`."
    return lines


def summarize(verdict: Mapping[str, Any]) -> str:
    """Return the findings and the extent of an exploration in a few sentences."""
    incomplete = [f"The result is incomplete: {verdict['reason']}"] if verdict["problems"] else []
    return " ".join([headline(verdict), *extent(verdict).values(), *incomplete])
