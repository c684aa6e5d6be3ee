"""Writes the run directory of an exploration, with one directory for each finding."""

from __future__ import annotations

import hashlib
import json
import os
import shlex
import shutil
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import msgspec

from seatrial.harness.cluster.logs import LINE_MAX, complaint_in
from seatrial.harness.environments.local.persistence import PRIVATE, Tree
from seatrial.harness.explore import damage, provenance
from seatrial.harness.explore.bug_report import ending, format_report, shortened
from seatrial.harness.explore.confirmation import Confirmation
from seatrial.harness.explore.coverage import coverage_of
from seatrial.harness.explore.explorer import Exploration
from seatrial.harness.explore.findings import Finding, describe
from seatrial.harness.explore.node_bench import SECOND_START
from seatrial.harness.explore.records import MODES, NOT_SITES, ExperimentResult, Harm, Injection, State, strongest_mode
from seatrial.harness.explore.reproducer import SCRIPT, Script
from seatrial.harness.explore.severity import severity_of
from seatrial.harness.explore.subject import Subject
from seatrial.harness.explore.verdict import distinct_findings, verdict_of
from seatrial.harness.output.report.html import render_exploration
from seatrial.harness.output.rundir import write_whole
from seatrial.text.surrogates import encode_json
from seatrial.text.terminal import printable_line
from seatrial.text.wording import plural

OPERATIONS_SHOWN: Final = 8
RECIPE: Final = "replay.json"


class Recipe(msgspec.Struct, frozen=True, kw_only=True, rename={"subject": "target"}):
    """The content of replay.json, which is everything that `--replay` needs."""

    subject: Subject
    trail: tuple[Injection, ...]
    symptom: str
    description: str
    replays: bool | None = None  # Whether a replay reproduced the finding when it was stored.
    origin: str = ""  # A digest of the original paths, which keeps the findings of two copies of a store apart.


class Files:
    """Writes the files of a run directory. A full disk costs those files, but not the result."""

    def __init__(self) -> None:
        self.unwritten: dict[str, str] = {}  # The reason for each path.

    @contextmanager
    def attempt(self, path: Path) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            self.unwritten[str(path)] = error.strerror or str(error)
        else:
            self.unwritten.pop(str(path), None)

    def write(self, path: Path, text: str) -> None:
        with self.attempt(path):
            write_whole(path, text)


def write_results(result: Exploration, root: Path, files: Files) -> dict[str, Any]:
    """Write verdict.json, report.html, the trace and the findings, and return the verdict."""
    files.write(root / "trace.txt", "".join(_trace(result)))
    for name in ("findings", "remarks"):  # A resumed exploration keeps those of the run before it.
        if (root / name).exists():
            shutil.rmtree(root / f"earlier-{name}", ignore_errors=True)
            (root / name).rename(root / f"earlier-{name}")
    confirmed = distinct_findings(result)
    remarks = [one for one in result.findings if one.first.is_remark]
    findings = [_write_finding(result, one, root / "findings" / str(n), files) for n, one in enumerate(confirmed, 1)]
    noted = [_write_finding(result, one, root / "remarks" / str(n), files) for n, one in enumerate(remarks, 1)]
    verdict = verdict_of(result, root, coverage_of(result.plan, confirmed, remarks), findings, noted)
    files.write(root / "report.html", render_exploration(verdict))
    files.write(root / "verdict.json", json.dumps(verdict, indent=1))
    return verdict


def _trace(result: Exploration) -> Iterator[str]:
    for node, run in enumerate(result.recorded, 1):
        if len(result.recorded) > 1:
            yield f"node {node}\n"
        yield from (
            f"{index:5} {one.phase or '-'}: {printable_line(one.describe())}\n"
            for index, one in enumerate(run.operations)
        )


def _write_finding(result: Exploration, finding: Finding, directory: Path, files: Files) -> dict[str, Any]:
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
    with files.attempt(directory / "data"):
        _save_state(result.subject, outcome.state, directory)
    files.write(directory / "node.log", "".join(f"--- {title}\n{log}" for title, log in outcome.logs))
    portable = result.subject
    with files.attempt(directory / provenance.CODE):
        portable = provenance.copy_code(result.subject, directory)
    recipe = Recipe(
        subject=portable,
        trail=whole.trail,  # The whole workload is the better test of a fix.
        symptom=symptom.kind,
        description=description,
        replays=found.replays,
        origin=hashlib.sha256(encode_json(result.subject.with_absolute_paths())).hexdigest()[:16],
    )
    with files.attempt(directory / RECIPE):
        write_whole(directory / RECIPE, json.dumps(msgspec.to_builtins(recipe), indent=2))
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
        "damaged": _damaged(found),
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
            with files.attempt(directory / SCRIPT):
                described["script"] = Script(result, found, recipe.subject).write(directory, described)
        files.write(directory / "REPORT.md", format_report(result.subject, trail, outcome, described))
    files.write(directory / "finding.txt", "\n".join(format_finding(described, limit=None)) + "\n")
    return described


def _save_state(subject: Subject, state: State, directory: Path) -> None:
    """Write the files after the fault. HOME and TMPDIR are omitted if they are empty or hold the user's files."""
    tree = Tree(state.operations)
    # `PRIVATE` holds the paths of HOME and TMPDIR, so this looks for any entry below them.
    has_private = any(name.startswith(PRIVATE) and name not in PRIVATE for name in tree.paths())
    tree.lay_out(directory / "data", private=has_private and not subject.home_copies)


def _cause(outcome: ExperimentResult, fault: Injection, routine: Collection[str]) -> str:
    """Return the log line that names the cause: the reaction to an injected error, or else the last complaint."""
    if fault.is_error and len(outcome.logs) > 1:
        lines = outcome.logs[-2 - (outcome.logs[-1][0] == SECOND_START)][1].splitlines()
        texts = [os.strerror(one.error).lower() for one in (outcome.state.before if outcome.state else ()) if one.error]
        if reports := [line for line in lines if any(text in line.lower() for text in texts)]:
            return complaint_in(reports[0]) or reports[0][:LINE_MAX]
    return complaint_in("\n".join(log for _, log in outcome.logs), routine)


def _damaged(found: Confirmation) -> list[str]:
    """Describe each file whose damage the failure needs."""
    outcome, fault, culprit = found.outcome, found.trail[-1], found.culprit
    assert outcome.state is not None
    files = damage.differences(found.needed or outcome.state)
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


def _last_operations(outcome: ExperimentResult) -> list[str]:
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
