"""The text that `seatrial search` prints, from the content of search.json."""

from __future__ import annotations

import shutil
import sys
import textwrap
from collections.abc import Iterator, Sequence
from typing import Any, Final

from seatrial.checkers.counts import describe_counts
from seatrial.harness.output.report.junit import junit
from seatrial.harness.search.checklist import ShownItem, State
from seatrial.harness.search.result import SearchResult, ShownFinding, ShownGroup
from seatrial.harness.search.story import story_lines
from seatrial.text.terminal import printable
from seatrial.text.wording import plural

WIDTH: Final = 100
WIDTH_MIN: Final = 40
LABEL_WIDTH: Final = 9
STATE_WIDTH: Final = 12
STALLED: Final = "writes stopped while one node was away, which is a bug in a system that needs only a majority"
MESSAGE_CHARACTERS: Final = 360


def _novelty(result: SearchResult) -> str:
    """Name what a search can see to be new. Without coverage, that is only a log message."""
    return "new code or behavior" if result.situations.code else "new behavior"


def format_summary(system: str, result: SearchResult) -> str:
    found = plural(len(result.findings), "finding")
    effort = plural(result.trials, "trial")
    lines = [f"{result.validity}  {printable(system)}: {found} in {effort} ({result.cpu_s:.0f} CPU s)"]
    if result.reason:
        lines.append(format_row("note", result.reason))
    if has_run(result.checklist):
        lines += ["", *(line for item in result.checklist for line in item_lines(item))]
    for finding in result.findings:
        lines += _finding(finding)
    accepted = (f"{one.title}, in {plural(len(one.seeds), 'trial')}: {one.accepted}" for one in result.accepted)
    for text in dict.fromkeys(accepted):  # The fields that one sequence affects have the same title.
        lines += ["", format_row("accepted", text)]
    for entry in result.verified:
        lines += ["", format_row("not seen" if entry.doubt else "fixed", entry.title)]
        lines.append(format_row("", entry.doubt or entry.evidence))
    for warning in result.edition_warnings:
        lines += ["", format_row("warning", warning)]
    if stalled := [item.name for item in result.checklist if item.has_stalled]:
        lines += ["", format_row("warning", f"{STALLED} ({', '.join(stalled)})")]
    for group in result.unknown:
        lines += _group("unknown", group.message, group)
    for group in result.exceptions:
        lines += _group("logged", group.message, group)
    return "\n".join([*lines, "", *_coverage(result)])


def has_run(checklist: Sequence[ShownItem]) -> bool:
    """Return false if one reason has prevented all items."""
    return len({item.detail for item in checklist}) > 1


def item_heading(item: ShownItem) -> str:
    failed = "accepted" if item.is_accepted else "FAILED"
    return (failed if item.state is State.FAILED else item.state).ljust(STATE_WIDTH) + item.title


def item_lines(item: ShownItem, margin: int = 0) -> list[str]:
    indent, detail = " " * (STATE_WIDTH + 2), printable(" ".join(item.detail.split()))
    lines = textwrap.wrap(detail, _width() - margin - len(indent), break_on_hyphens=False)
    return [printable(item_heading(item)), *(indent + line for line in lines)]


def _case_of(item: ShownItem) -> dict[str, Any]:
    case = {"checker": f"checklist: {item.title}", "validity": "VALID"}
    if item.state is State.PASSED:
        return case | {"output": item.detail}
    if item.state is State.FAILED and not item.is_accepted:
        anomalies = [{"name": item.name, "message": item.detail}]
        return {**case, "validity": "INVALID", "anomalies": anomalies, "replay": item.replay}
    return case | {"not_checked": f"accepted: {item.detail}" if item.is_accepted else item.detail or item.state}


def format_junit(result: SearchResult) -> bytes:
    """Return a test case for each finding and item, and one for the search. An accepted or undecided one is skipped."""
    # Each case has the form of a checker's entry in verdict.json, because `junit` formats those.
    cases: list[dict[str, Any]] = []
    for finding in (one for first in result.findings for one in (first, *first.related)):
        story = [
            {"name": finding.anomaly, "message": finding.message},
            {"name": "story", "message": "\n".join(finding.story)},
        ]
        cases.append({"checker": finding.title, "validity": "INVALID", "anomalies": story, "replay": finding.replay})
    for finding in result.accepted:
        cases.append({"checker": finding.title, "validity": "VALID", "not_checked": f"accepted: {finding.accepted}"})
    for entry in result.verified:
        cases.append({"checker": entry.title, "validity": "VALID", "not_checked": entry.doubt})
    if has_run(result.checklist):
        cases += map(_case_of, result.checklist)
    is_unknown = result.validity == "UNKNOWN"
    cases.append({"checker": "search", "validity": "UNKNOWN" if is_unknown else "VALID", "reason": result.reason})
    return junit({"checkers": cases})


def _finding(finding: ShownFinding) -> Iterator[str]:
    """Yield the lines that present one finding on the console."""
    yield ""
    known = "" if finding.is_new else ", as in an earlier search"
    yield format_row("finding", finding.title + known)
    yield from (" " * LABEL_WIDTH + printable(line) for line in story_lines(finding.story, _width() - LABEL_WIDTH))
    yield from _example(finding)
    yield from unwrapped_rows(shrink=finding.shrink, debug=finding.debug, verify=finding.verify)
    of_other_fields = [
        one for one in finding.related if one.error and (one.title, one.replay) == (finding.title, finding.replay)
    ]
    if of_other_fields:
        yield format_row("also", f"{finding.anomaly} of {', '.join(one.error for one in of_other_fields)}")
    for other in (one for one in finding.related if one not in of_other_fields):
        yield format_row("also", f"{other.title}: {other.message}")
        if other.replay != finding.replay:
            yield " " * LABEL_WIDTH + printable(other.replay)


def _group(label: str, text: str, group: ShownGroup) -> Iterator[str]:
    yield ""
    yield format_row(label, text[:MESSAGE_CHARACTERS])
    yield from _example(group)


def _example(group: ShownGroup) -> Iterator[str]:
    seen = f"in {plural(len(group.seeds), 'trial')}, first after {group.first_cpu_s:.0f} CPU s"
    stored = f"the stored run has {plural(group.faults, 'fault')}"
    reproduction = group.reproduction if isinstance(group, ShownFinding) else None
    if reproduction and reproduction.runs:
        stored += f", and fails under {reproduction.failed} of {reproduction.runs} other seeds"
    yield format_row("seen", f"{seen}; {stored}")
    yield from unwrapped_rows(replay=group.replay)


def _coverage(result: SearchResult) -> Iterator[str]:
    if effective := [f"{kind} {count:,}" for kind, count in result.faults.items() if count]:
        yield format_row("faults", ", ".join(effective))
    if untested := [kind for kind, count in result.faults.items() if not count]:
        yield format_row("untested", ", ".join(untested))
    if result.nodes:
        yield from _effort(result)
    for omission in result.not_tested:
        yield format_row("omitted", omission)
    for nodes, why in result.unusable_nodes.items():
        yield format_row("skipped", f"--nodes {nodes}: {why[:MESSAGE_CHARACTERS]}")
    if result.large_values_refused:
        yield format_row("skipped", f"large values: {result.large_values_refused[:MESSAGE_CHARACTERS]}")
    for statement, trials in result.documented.items():
        yield format_row("skipped", f"documented behavior in {plural(trials, 'trial')}: {statement}")
    if result.checklist and not has_run(result.checklist):
        yield format_row("skipped", result.checklist[0].detail)
    if result.why_not_exact:
        yield format_row("skipped", f"--env exact: {result.why_not_exact}")
    yield from unwrapped_rows(report=result.report, keep=result.findings_file)


def _effort(result: SearchResult) -> Iterator[str]:
    """Yield how much the search tried, and whether more time would reach more."""
    tried = [plural(sum(result.faults.values()), "fault")]
    tried += [plural(result.elections, "election")] if result.elections else []
    tried += [plural(result.operations, "acknowledged operation")]
    sizes = ", ".join(map(str, result.nodes))
    yield format_row("tried", f"{', '.join(tried)}; nodes: {sizes}")
    if checked := describe_counts(result.established):
        yield format_row("checked", checked)
    if result.earlier_trials:
        earlier, own = plural(result.earlier_trials, "earlier trial"), result.trials - result.earlier_trials
        yield format_row("resumed", f"the totals include {earlier}; the verdict rests on the other {own:,}")
    if result.findings:
        return
    if result.is_still_gaining:
        yield format_row("depth", f"the search was still reaching {_novelty(result)}, so a longer one will test more")
    else:
        yield format_row("depth", f"no {_novelty(result)} in the last {result.cpu_s_since_new_situation:.0f} CPU s")


def unwrapped_rows(**by_label: str) -> list[str]:
    """Return a row for each command or path that is not empty. It stays on one line, so that it can be copied."""
    return [label.ljust(LABEL_WIDTH) + printable(text) for label, text in by_label.items() if text]


def format_row(label: str, text: str) -> str:
    return textwrap.fill(
        printable(" ".join(text.split())),
        _width(),
        initial_indent=label.ljust(LABEL_WIDTH),
        subsequent_indent=" " * LABEL_WIDTH,
        break_on_hyphens=False,
    )


def _width() -> int:
    return max(WIDTH_MIN, min(WIDTH, shutil.get_terminal_size().columns)) if sys.stdout.isatty() else WIDTH
