"""Converts an exploration to its JSON verdict, and writes the run directory with one directory for each finding."""

from __future__ import annotations

import json
import shlex
import statistics
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import Any, Final

import msgspec

from seatrial.harness.explore.explorer import Exploration
from seatrial.harness.explore.findings import Finding, dropped
from seatrial.harness.explore.logs import complaint_in
from seatrial.harness.explore.plan import Entry
from seatrial.harness.explore.records import MODES, NOT_SITES, Injection, Outcome, Site
from seatrial.harness.explore.subject import Subject
from seatrial.harness.local.persistence import Tree
from seatrial.harness.report.html import render_exploration
from seatrial.harness.rundir import write_whole

PASSED, NOT_REACHED, REMARK, UNKNOWN, FAILED = STATUSES = ("passed", "not reached", "remark", "unknown", "failed")
OPERATIONS_SHOWN: Final = 8
RECIPE: Final = "replay.json"


class Recipe(msgspec.Struct, frozen=True, kw_only=True, rename={"subject": "target"}):
    """The content of replay.json, which is everything that `--replay` needs."""

    subject: Subject
    trail: tuple[Injection, ...]
    symptom: str
    description: str


def write_results(result: Exploration, root: Path) -> dict[str, Any]:
    """Write verdict.json, report.html, the trace and the findings, and return the verdict."""
    write_whole(root / "trace.txt", "".join(_trace(result)))
    confirmed = [one for one in result.findings if result.confirmation(one)]
    remarks = [one for one in result.findings if one.first.is_remark]
    findings = [_write_finding(result, one, root / "findings" / str(n)) for n, one in enumerate(confirmed, 1)]
    problems = Counter(entry.outcome.error for entry in result.plan.entries if entry.outcome and entry.outcome.error)
    problems.update(
        f"no time to confirm: {one.describe()}" for one in result.findings if one not in confirmed + remarks
    )
    coverage = _coverage(result, confirmed, remarks)
    if coverage["left"] and coverage["experiments"] == 1:
        problems["the budget ended during the recording"] = 1
    elif coverage["not_triggered"] == coverage["experiments"]:
        problems["no fault was injected, because no run repeated the operation of its trigger"] = 1
    validity = "INVALID" if findings else "UNKNOWN" if problems else "VALID"
    reason = "; ".join(list(problems)[:3])
    anomalies = [{"name": one["symptom"], "message": one["description"]} for one in findings]
    verdict = {
        "validity": validity,
        "reason": reason,
        "system": result.subject.system,
        "version": result.version,
        "options": result.subject.effective_options(),
        "workload": result.subject.workload_name(),
        "nodes": result.subject.nodes,
        "seed": result.subject.seed,
        "replay": result.subject.command(),
        "run_directory": str(root),
        "report": str(root / "report.html"),
        "seconds": round(result.seconds, 1),
        "findings": findings,
        "remarks": [_write_finding(result, one, root / "remarks" / str(n)) for n, one in enumerate(remarks, 1)],
        "problems": list(problems),
        "notes": result.notes,
        "coverage": coverage,
        # These entries have the layout of a trial's verdict, so that the JUnit writer gives each finding a test case.
        "checkers": [
            {"checker": f"finding {n}", "validity": "INVALID", "anomalies": [anomaly], "replay": finding["replay"]}
            for n, (finding, anomaly) in enumerate(zip(findings, anomalies, strict=True), 1)
        ]
        or [{"checker": "explore", "validity": validity, "anomalies": [], "reason": reason}],
    }
    verdict["summary"] = _summarize(verdict)
    write_whole(root / "verdict.json", json.dumps(verdict, indent=1))
    write_whole(root / "report.html", render_exploration(verdict))
    return verdict


def _trace(result: Exploration) -> Iterator[str]:
    for node, run in enumerate(result.recorded, 1):
        if len(result.recorded) > 1:
            yield f"node {node}\n"
        yield from (f"{index:5} {one.phase or '-'}: {one.describe()}\n" for index, one in enumerate(run.operations))


def _write_finding(result: Exploration, finding: Finding, directory: Path) -> dict[str, Any]:
    first, confirmation = finding.first, result.confirmation(finding)
    outcome = first.entry.outcome if confirmation is None else confirmation.outcome
    assert outcome is not None
    assert outcome.state is not None
    symptom = next(one for one in outcome.symptoms if one.kind == first.symptom.kind)
    trail = first.entry.experiment.trail
    mode = MODES[max((fault.mode for fault in trail), key=list(MODES).index)]
    Tree(outcome.state.operations).lay_out(directory / "data")
    write_whole(directory / "node.log", "".join(f"--- {title}\n{log}" for title, log in outcome.logs))
    recipe = Recipe(
        subject=result.subject.with_absolute_paths(), trail=trail, symptom=symptom.kind, description=finding.describe()
    )
    write_whole(directory / RECIPE, msgspec.json.format(msgspec.json.encode(recipe)).decode())
    others = dict.fromkeys(one.fault.describe() for one in finding.failures[1:])
    data = str(directory.absolute() / "data")
    described = {
        "description": finding.describe(),
        "symptom": symptom.kind,
        "mode": first.fault.mode,
        "site": first.fault.at._asdict(),
        "certainty": mode.certainty,
        "file_systems": mode.file_systems if confirmation is None else confirmation.file_systems,
        "confirmed": None if confirmation is None else confirmation.how,
        "details": list(symptom.details),
        "log_line": complaint_in("\n".join(log for _, log in outcome.logs), result.routine),
        "last_operations": _last_operations(outcome),
        "not_on_disk": [one.describe() for one in dropped(outcome.state)[-OPERATIONS_SHOWN:]],
        "experiments": len(finding.failures),
        "first_experiment": min(one.entry.number for one in finding.failures),
        "also_after": [text for text in others if text != first.fault.describe()],
        "node": outcome.node,
        "command": shlex.join(word.replace("$DATA", data) for word in result.commands[outcome.node]),
        "directory": str(directory),
        "replay": shlex.join(["seatrial", "explore", "--replay", str(directory)]),
    }
    write_whole(directory / "finding.txt", "\n".join(format_finding(described, limit=None)) + "\n")
    return described


def _last_operations(outcome: Outcome) -> list[str]:
    """Return the last file operations before the crash, or those around the injected error."""
    assert outcome.state is not None
    shown = [one for one in outcome.state.before if one.error or not (one.external or one.kind in NOT_SITES)]
    failed = next((index for index in reversed(range(len(shown))) if shown[index].error), None)
    if failed is None:
        return [one.describe() for one in shown[-OPERATIONS_SHOWN:]]
    # When a node destroys data in reaction to an error, it usually removes or truncates a file.
    later = shown[failed + 1 :]
    reaction = [one for one in later if one.kind in ("unlink", "rename", "truncate")] or later
    return [one.describe() for one in (shown[failed], *reaction)[:OPERATIONS_SHOWN]]


def format_finding(finding: Mapping[str, Any], *, limit: int | None) -> list[str]:
    """Return a finding as lines of text. With a limit, the lists are shortened for a terminal."""
    details, others = finding["details"], finding["also_after"]
    more = [f"and {len(details) - limit} more"] if limit is not None and len(details) > limit else []
    sections = {
        "observed": [*details[:limit], *more],
        "node log": [finding["log_line"]] if finding["log_line"] else [],
        "operations": finding["last_operations"][0 if limit is None or MODES[finding["mode"]].fails else -limit :],
        "not on disk": finding["not_on_disk"][-(limit or 0) :],
        "certainty": [f"{finding['certainty']}; file systems: {finding['file_systems']}"],
        "confirmed": [finding["confirmed"]] if finding["confirmed"] else [],
        "also after": others if limit is None or not others else [_count(len(others), "other fault")],
        "start by hand": [finding["command"]] if limit is None else [],
        "replay": [finding["replay"]],
    }
    lines = [f"   {'' if n else name:<14}{line}" for name, lines in sections.items() for n, line in enumerate(lines)]
    return [finding["description"], *lines]


def _status(entry: Entry, failed: Collection[Entry], remarked: Collection[Entry]) -> str:
    outcome = entry.outcome
    if outcome is None or not outcome.reached:
        return NOT_REACHED
    if entry in failed:
        return FAILED
    if entry in remarked:
        return REMARK
    return UNKNOWN if outcome.error or outcome.symptoms else PASSED


def _coverage(result: Exploration, findings: Collection[Finding], remarks: Collection[Finding]) -> dict[str, Any]:
    entries = result.plan.entries
    failed, remarked = ({one.entry for group in groups for one in group.failures} for groups in (findings, remarks))
    rows: dict[Site, dict[str, str]] = {site: {} for site in result.plan.sites}
    for entry in entries:
        status = _status(entry, failed, remarked)
        for site, mode in entry.cells:
            rows[site][mode] = max(status, rows[site].get(mode, PASSED), key=STATUSES.index)
    outcomes = [(entry, entry.outcome) for entry in entries if entry.outcome is not None]
    crashes = [one.seconds for entry, one in outcomes if not (entry.experiment.pending or one.symptoms or one.error)]
    phases = list(dict.fromkeys(site.phase for site in rows))
    return {
        "sites": len(rows),
        "experiments": len(outcomes),
        "not_triggered": sum(not outcome.reached for _, outcome in outcomes),
        "left": dict(Counter(one.experiment.mode for one in entries if one.outcome is None and not one.skipped)),
        "skipped": sum(entry.skipped for entry in entries),
        "experiment_s": round(statistics.median(crashes), 3) if crashes else None,
        "modes": result.plan.modes,
        "map": [site._asdict() | {"cells": rows[site]} for site in sorted(rows, key=lambda s: phases.index(s.phase))],
    }


def _count(number: int, noun: str) -> str:
    return f"{number} {noun}{'' if number == 1 else 's'}"


def _summarize(verdict: Mapping[str, Any]) -> str:
    coverage, count = verdict["coverage"], len(verdict["findings"])
    found = _count(count, "finding") if count else "No findings"
    extent = f"{_count(coverage['experiments'], 'experiment')} at {_count(coverage['sites'], 'site')}"
    text = f"{found} in {extent} ({verdict['seconds']:.0f} s)."
    if left := coverage["left"]:
        by_mode = ", ".join(f"{number} {mode}" for mode, number in left.items())
        text += f" The budget ended with {sum(left.values())} experiments left: {by_mode}."
    if coverage["not_triggered"]:
        text += f" In {_count(coverage['not_triggered'], 'experiment')}, the node did not repeat the operation."
    if verdict["problems"]:
        text += f" The result is incomplete: {verdict['reason']}"
    return text
