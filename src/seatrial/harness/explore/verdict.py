"""Builds the JSON verdict of an exploration, and its summary."""

from __future__ import annotations

import math
import shlex
import statistics
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from seatrial.checkers import assertions
from seatrial.checkers.base import Validity
from seatrial.harness.explore.coverage import coverage_of, gaps_in
from seatrial.harness.explore.explorer import Exploration
from seatrial.harness.explore.findings import Finding, describe
from seatrial.harness.explore.severity import severity_of
from seatrial.text.terminal import printable_line
from seatrial.text.wording import plural

ESTIMATE_MARGIN: Final = 2  # The remaining experiments may reveal further sites.


def _problems(result: Exploration, coverage: Mapping[str, Any]) -> list[str]:
    """Return the reasons why the exploration cannot be VALID, apart from its findings."""
    problems = [one.text for one in result.untested() if one.prevents_valid]
    problems += [outcome.error for _, outcome in result.plan.outcomes() if outcome.error]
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


def verdict_of(
    result: Exploration,
    root: Path,
    coverage: Mapping[str, Any],
    findings: Sequence[Mapping[str, Any]],
    remarks: Sequence[Mapping[str, Any]],
) -> dict[str, Any]:
    """Return the verdict. `findings` and `remarks` describe those that were stored in the run directory `root`."""
    problems = _problems(result, coverage)
    recording = result.assertions
    faultless = [{"name": one.name, "message": one.message} for one in (recording.anomalies if recording else ())]
    validity = "UNKNOWN" if problems else "VALID"
    if findings or faultless:
        validity = "INVALID"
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
        "untested": msgspec.to_builtins(result.untested()),
        "coverage": coverage,
        "checkers": checkers or [{"checker": "explore", "validity": validity, "anomalies": [], "reason": reason}],
    }
    opening = "".join(f"Without any fault, {one['message']}. " for one in faultless)
    verdict["headline"] = opening + headline(verdict)
    verdict["summary"] = opening + summarize(verdict)
    asserted = (recording.stats if recording else None, *(one.assertions for _, one in result.plan.outcomes()))
    if merged := assertions.merged(filter(None, asserted)):
        verdict |= {"assertions": merged, "summary": f"{verdict['summary']} Assertions: {assertions.describe(merged)}."}
    return verdict


def verdict_on_fix(result: Exploration) -> dict[str, Any]:
    """Return the verdict of an exploration that was to verify a fix. It stores no findings."""
    anomalies = []
    for finding in distinct_findings(result):
        confirmation, kind = result.confirmation(finding), finding.first.symptom.kind
        assert confirmation is not None
        message = f"{confirmation.cause(kind).title}. {describe(kind, confirmation.trail)}"
        anomalies.append({"name": kind, "message": message})
    if result.assertions:
        anomalies += [{"name": failed.name, "message": failed.message} for failed in result.assertions.anomalies]
    coverage = coverage_of(result.plan, (), ())
    if anomalies:
        lines = ["The operation still fails, in another way.", *(f"   {anomaly['message']}" for anomaly in anomalies)]
        return {"validity": "INVALID", "anomalies": anomalies, "summary": "\n".join(map(printable_line, lines))}
    first_problems = _problems(result, coverage)[:3]
    reason = "; ".join(first_problems)
    if reason:
        summary = printable_line(f"The finding did not recur, but the fix is not verified: {reason}")
        return {"validity": "UNKNOWN", "anomalies": [], "reason": reason, "summary": summary}
    experiments = plural(coverage["experiments"], "experiment")
    summary = f"The finding did not recur. The operation passed {experiments} ({', '.join(coverage['tried'])})."
    limits = (untested.text for untested in result.untested())
    return {"validity": "VALID", "anomalies": [], "summary": printable_line(" ".join([summary, *limits]))}


def distinct_findings(result: Exploration) -> list[Finding]:
    """Return the confirmed findings, the most harmful first. Those with the same cause become one."""
    confirmed = [(finding, found) for finding in result.findings if (found := result.confirmation(finding))]
    by_cause: dict[tuple[str, ...], Finding] = {}
    for finding, found in sorted(confirmed, key=lambda pair: severity_of(*pair).rank):
        cause = found.cause(finding.first.symptom.kind)
        by_cause.setdefault(cause.key, Finding()).failures.extend(finding.failures)
    return list(by_cause.values())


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
    if coverage.get("states"):  # Clusters have none.
        sites += f" and {coverage['states_reached']} of {plural(coverage['states'], 'crash state')}"
    return f"{found} in {experiments} at {sites} ({verdict['seconds']:.0f} s)."


def extent(verdict: Mapping[str, Any]) -> dict[str, str]:
    """Return what an exploration has tried and what it has left, as sentences by their topic."""
    coverage = verdict["coverage"]
    titles = {"tried": "Modes", "untried": "Not tried", "inapplicable": "Not applicable"}
    lines = {
        "faults": " ".join(f"{title}: {', '.join(coverage[key])}." for key, title in titles.items() if coverage[key])
    }
    omitted = [one["text"] for one in verdict["untested"] if not one["prevents_valid"]]
    if count := coverage["repetitions"]:
        omitted.append(f"No error was injected into {plural(count, 'call')} in the middle of long loops.")
    if omitted:
        lines["limits"] = " ".join(omitted)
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
