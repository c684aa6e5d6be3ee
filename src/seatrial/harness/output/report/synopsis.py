"""Words the summary of a run: what was tested, what went wrong with one example, and what the faults reached.

Invariant: the reasons for UNKNOWN and the replay command are complete, even if the summary then exceeds the screen.
"""

from __future__ import annotations

import shlex
from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from seatrial.checkers import verdict_text
from seatrial.checkers.problems import EXCUSED, NO_RECOVERY, OmissionKind
from seatrial.checkers.stops import StopKind
from seatrial.harness.environments.registry import SIMULATED
from seatrial.harness.output.report.life import Life
from seatrial.harness.output.report.summary import (
    MEASURED,
    NOT_CHECKED,
    AnomalySummary,
    CheckerSummary,
    RunSummary,
    headline,
    one_sentence,
    ordered_checkers,
    plural,
)
from seatrial.history import Json
from seatrial.text.plain_words import fault_label
from seatrial.text.screen import COLUMNS, LABEL_COLUMNS, Paragraph, without_middle

STYLES: Final = {
    "VALID": "green",
    "INVALID": "red",
    "UNKNOWN": "yellow",
    "UNFINISHED": "blue",
    MEASURED: "dim",
    NOT_CHECKED: "dim",
}
GLYPHS: Final = {"VALID": "✓", "INVALID": "✗", "UNKNOWN": "?", "UNFINISHED": "…", MEASURED: "-", NOT_CHECKED: "-"}
REPLAY_COLUMNS_MAX: Final = 3 * COLUMNS - LABEL_COLUMNS
CONDITIONS: Final = "assumptions"  # the checker of the conditions for VALID
OMISSION_ROWS_MAX: Final = 6
_GAP: Final = Paragraph("", "", keep=0, rank=4)


def synopsis(summary: RunSummary, *, report: str | None = None, verbose: bool = False) -> list[Paragraph]:
    """Return the paragraphs of the summary. With `verbose`, they include every checker and listed anomaly."""
    title = f"{GLYPHS.get(summary.validity, '?')} {summary.validity}  {_subject(summary)}"
    parts = [Paragraph("", title, f"bold {STYLES.get(summary.validity, 'yellow')}", keep=2)]
    parts += _findings(summary, verbose)
    parts += [*(Paragraph("warning", text, "yellow", keep=6) for text in summary.warnings), _GAP]
    parts += [Paragraph("program", summary.program, keep=1, rank=6)] if summary.program else []
    parts += _each_checker(summary) if verbose else _checkers(summary)
    parts += _account(summary, verbose)
    parts += [*_faults(summary, verbose), *_client_errors(summary, verbose)]
    parts += [Paragraph("note", text, "yellow", keep=2) for text in summary.report_errors]
    if summary.changed_files:
        changed = f"{', '.join(summary.changed_files[:3])} has changed since the recording, which a replay repeats"
        parts.append(Paragraph("changed", f"{changed}; to test a fix, run:", "yellow"))
        parts.append(Paragraph("verify", summary.verify, verbatim=True))
    if summary.replay:
        parts.append(Paragraph("replay", summary.replay if verbose else replay_command(summary), verbatim=True))
    return parts + ([] if report is None else [Paragraph("report", report, verbatim=True)])


def bare_synopsis(verdict: Mapping[str, Json], error: Exception) -> list[Paragraph]:
    """Return the validity and the first anomaly of each checker, for a verdict on which `synopsis` has failed."""
    firsts = [checker["anomalies"][0] for checker in verdict["checkers"] if checker["anomalies"]]
    return [
        Paragraph("", f"{GLYPHS[verdict['validity']]} {verdict['validity']}", "bold"),
        *(Paragraph("", f"{anomaly['name']}: {anomaly['message']}", "red") for anomaly in firsts),
        Paragraph("note", f"the summary could not be produced: {type(error).__name__}: {error}"),
    ]


def _subject(summary: RunSummary) -> str:
    parts = [Path(summary.tested).name if Path(summary.tested).is_absolute() else summary.tested]
    parts += [plural(summary.nodes, "node")] if summary.nodes else []
    parts += ["simulated"] if summary.environment == SIMULATED.name else []
    parts += [f"workload {','.join(Path(name).name for name in summary.workloads)}"] if summary.workloads else []
    return ", ".join(filter(None, parts))


def _causes(summary: RunSummary, anomaly: str, verbose: bool) -> list[Paragraph]:
    """Return the broken rule, or else what the operations behind the anomaly have in common."""
    story = summary.leading_story
    life = story.life if story and story.life else Life()
    parts = _complaint(summary)
    parts += [
        Paragraph(label, text, "bold") for label, text in zip(("why", "where"), life.describe_breach(), strict=False)
    ]
    explanations = summary.ranked_explanations
    if not verbose:
        explanations = [] if life.breach else explanations[:1]
    for explanation in explanations:
        subject = "" if explanation.anomaly == anomaly else f"{explanation.anomaly}: "
        parts.append(Paragraph("why", subject + explanation.sentence, "bold"))
    if verbose:
        parts += [Paragraph("also", fact.text) for fact in life.facts if not fact.is_breach]
    return parts + [Paragraph("note", limit, keep=2) for limit in life.limits]


def _rounds(summary: RunSummary) -> list[Paragraph]:
    story = summary.leading_story
    lines = story.rounds if story else ()
    return [Paragraph(" " if number else "story", text, keep=4, rank=2) for number, text in enumerate(lines)]


def _complaint(summary: RunSummary) -> list[Paragraph]:
    story = summary.leading_story
    return [Paragraph("logged", story.complaint.describe(), "bold", keep=4)] if story and story.complaint else []


def _findings(summary: RunSummary, verbose: bool) -> list[Paragraph]:
    found = summary.anomalies if summary.validity == "INVALID" else ()
    parts = [part for pair in (found if verbose else found[:1]) for part in _example(*pair)]
    undecided = [one for one in summary.checkers if one.validity == "UNKNOWN" and one.reason]
    stuck = [Paragraph(" " if place else "nodes", text, keep=3) for place, text in enumerate(summary.stalled_nodes)]
    stuck += [Paragraph("stuck", text, "bold") for problem in summary.problems for text in problem.threads]
    if summary.validity == "UNKNOWN" and undecided:
        undecided.sort(key=lambda one: one.checker != CONDITIONS)  # An incomplete run explains the other reasons.
        reasons = dict.fromkeys(one.brief_reason for one in undecided)
        why = [Paragraph("why", explanation.sentence, "bold") for explanation in summary.explanations[:1]]
        why += [
            Paragraph("outage", one.message, keep=4) for one in summary.problems if one.signature.anomaly == NO_RECOVERY
        ]
        why += _complaint(summary)
        why += stuck
        why += _rounds(summary)
        why += [Paragraph("remedy", summary.remedy)] if summary.remedy else []
        return [*(Paragraph("", reason) for reason in reasons), *why, Paragraph("", "This is not a pass.")]
    if not found:
        return [Paragraph("", one_sentence(summary))]
    if summary.anomaly_count > 1:
        counts = ", ".join(f"{count:,} {name}" for name, count in _anomaly_counts(summary).most_common())
        parts.append(Paragraph("", f"In all: {counts}." + ("" if verbose else " --verbose shows more."), keep=2))
    parts += [*_causes(summary, found[0][1].name, verbose), *stuck]
    parts += _rounds(summary)
    for statement in summary.documented:
        names = [name for name in statement.anomalies if any(one.name == name for _, one in found)]
        text = f"Documented behavior ({', '.join(names or statement.anomalies)}): {statement.statement}"
        parts.append(Paragraph("", text, keep=2, rank=2))
    for one in undecided:
        if _is_early_stop(one, summary):
            seconds = summary.stats.get("faults_s", 0)
            parts.append(Paragraph("", f"The run stopped early, after {seconds:.1f} s. Use --keep-going to continue."))
        else:
            parts.append(Paragraph("", f"Undecided ({one.checker}): {one.brief_reason}", "yellow"))
    return parts


def _is_early_stop(checker: CheckerSummary, summary: RunSummary) -> bool:
    """Return whether this is the verdict on the conditions of a run that a violation has ended."""
    return checker.checker == CONDITIONS and summary.has_stopped_for(StopKind.VIOLATION)


def _example(checker: CheckerSummary, anomaly: AnomalySummary) -> list[Paragraph]:
    is_cycle = "because" in anomaly.detail
    title = "" if is_cycle else f"{verdict_text.title(anomaly.name, anomaly.detail)}: "
    parts = [Paragraph("", title + headline(checker, anomaly), "red", keep=4, rank=1)]
    if lines := verdict_text.argument(anomaly.detail):
        parts.append(Paragraph("", "\n".join("  " + line.replace("\n", "\\n") for line in lines), keep=3, rank=3))
    return parts


def _anomaly_counts(summary: RunSummary) -> Counter[str]:
    """Count the anomalies by name. If a checker gives only a total for several names, they share that total."""
    counts: Counter[str] = Counter()
    for checker in (one for one in summary.checkers if one.anomalies):
        listed = Counter(anomaly.name for anomaly in checker.defects)
        total = verdict_text.anomaly_count(checker.stats, len(checker.anomalies))
        stated = checker.stats.get("anomalies")
        by_name = {name: stated.get(name, 0) for name in listed} if isinstance(stated, dict) else listed
        counts.update(by_name if sum(by_name.values()) == total else {" or ".join(listed): total})
    return counts


def _checkers(summary: RunSummary) -> list[Paragraph]:
    """Name the checkers by result, followed by their remarks, such as the isolation level that was checked."""
    parts = []
    listed = [one for one in summary.checkers if not _is_early_stop(one, summary)]  # The headline says that.
    labels = {
        "INVALID": "failed",
        "UNKNOWN": "unknown",
        "VALID": "passed",
        MEASURED: "measured",
        NOT_CHECKED: "skipped",
    }
    for state, label in labels.items():
        if names := [_name_with_reason(one) for one in listed if one.state == state]:
            parts.append(Paragraph(label, ", ".join(dict.fromkeys(names)), keep=1, rank=7))
    said: set[str] = set()  # The checkers of several workloads may have the same note.
    for one in ordered_checkers(summary):
        if one.checker == CONDITIONS and summary.not_tested:  # `_account` lists those.
            continue
        notes = [line.removeprefix("Note: ").rstrip(".") for line in verdict_text.remarks(one.stats)]
        notes += [one.brief_reason] if one.state == "VALID" and one.reason else []
        notes += [f"{one.checker}: {one.coverage}"] if one.unknown_operations else []
        if new_notes := [note for note in notes if note not in said]:
            parts.append(Paragraph("note", "; ".join(new_notes), keep=1, rank=5))
        said.update(notes)
    return parts


def _name_with_reason(checker: CheckerSummary) -> str:
    return f"{checker.checker} ({checker.not_checked})" if checker.state == NOT_CHECKED else checker.checker


def _account(summary: RunSummary, verbose: bool) -> list[Paragraph]:
    """Say what a run left out and how much it established. A failure needs the room for other things."""
    if summary.validity != "VALID" and not verbose:
        return []
    # The operations that a seed leaves out are many, and say least about the system.
    omissions = sorted(summary.not_tested, key=lambda omission: omission.kind is OmissionKind.OPERATION)
    parts = [Paragraph("note", omission.text, keep=1, rank=5) for omission in omissions]
    if len(parts) > OMISSION_ROWS_MAX and not verbose:
        shown = OMISSION_ROWS_MAX - 1
        parts[shown:] = [Paragraph("note", f"{len(parts) - shown} more omissions; --verbose and the report list all")]
    if summary.main_counts:
        parts.append(Paragraph("checked", summary.main_counts, keep=2, rank=6))
    return parts


def _each_checker(summary: RunSummary) -> list[Paragraph]:
    parts = []
    for one in ordered_checkers(summary):
        count = verdict_text.anomaly_count(one.stats, len(one.anomalies)) if one.anomalies else 0
        found = plural(count, "anomaly", "anomalies") + " found" if count else ""
        remark = "; ".join(filter(None, dict.fromkeys((found, one.not_checked, one.reason.strip(), one.coverage))))
        first = f"{GLYPHS.get(one.state, '?')} {one.state}  {one.checker}" + (f": {remark}" if remark else "")
        parts.append(Paragraph("", first, STYLES.get(one.state, "yellow")))
        parts += [Paragraph("", f"  {line}") for line in verdict_text.remarks(one.stats)]
        parts += [Paragraph("", f"  Excused by the rule {text}") for text in one.stats.get(EXCUSED, ())]
    versions = ", ".join(f"{name} {version}" for name, version in summary.versions.items())
    return [*parts, _GAP, *([Paragraph("versions", versions)] if versions else [])]


def _faults(summary: RunSummary, verbose: bool) -> list[Paragraph]:
    parts = []
    if summary.faults.injected:
        injected, effective = summary.faults.injected, summary.faults.bit
        counts = (f"{fault_label(kind)} {effective.get(kind, 0)}/{n}" for kind, n in injected.items())
        parts.append(Paragraph("faults", f"took effect: {', '.join(counts)}", keep=2, rank=8))
    elif summary.validity == "VALID" and summary.workloads:
        parts.append(Paragraph("faults", "none; add --faults kill,partition or --faults all"))
    if summary.reached.reactions:
        reactions = f"caused an election or client errors: {summary.reached.describe_reactions()}"
        parts.append(Paragraph(" ", reactions, keep=1, rank=9))
        parts.append(Paragraph("reached", summary.reached.describe(), keep=2))
    if services := summary.reached.services_without_faults:
        parts.append(Paragraph("services", f"no fault reached {', '.join(services)}"))
    if (messages := summary.reached.messages_per_operation) is not None:
        parts.append(Paragraph("traffic", f"{messages:g} messages per operation"))
    if summary.reached.leniency:
        parts.append(Paragraph("lenient", summary.reached.leniency))
    if summary.tunables:
        tunables = ", ".join(f"{name}={value}" for name, value in summary.tunables.items())
        parts.append(Paragraph("tunables", tunables, keep=1, rank=10))
    return parts


def _client_errors(summary: RunSummary, verbose: bool) -> list[Paragraph]:
    total = summary.stats.get("operations")
    shares = [
        f"{one.count:,}" + (f" ({one.count / total:.1%})" if isinstance(total, int) and total else "")
        for one in summary.client_errors
    ]
    width = max(map(len, shares), default=0)
    parts: list[Paragraph] = []
    for share, one in zip(shares, summary.client_errors, strict=True):
        text = one.error if verbose else without_middle(one.brief or one.error, COLUMNS - LABEL_COLUMNS - width - 1)
        keep = 0 if parts else 1
        parts.append(Paragraph(" " if parts else "errors", f"{share.ljust(width)} {text}", keep=keep, rank=11))
    return parts


def replay_command(summary: RunSummary) -> str:
    """Return the replay command. A long one is replaced by the equivalent command that names the stored trial."""
    if len(summary.replay) <= REPLAY_COLUMNS_MAX or not (summary.run_directory and summary.workloads):
        return summary.replay
    return shlex.join(["seatrial", "run", str(Path(summary.run_directory) / "trial.toml")])
