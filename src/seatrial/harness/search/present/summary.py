"""The text that `seatrial search` prints, from the content of search.json: the details, and then the last screen."""

from __future__ import annotations

import textwrap
from collections.abc import Iterator
from typing import Any

from seatrial.checkers.counts import describe_counts
from seatrial.harness.output.report.junit import junit
from seatrial.harness.search.checklist.items import ShownItem
from seatrial.harness.search.checklist.judging import ItemState
from seatrial.harness.search.findings.story import story_lines
from seatrial.harness.search.present.gaps import (
    has_run,
    known_facts,
    not_tested,
    novelty,
    with_shared_reasons,
)
from seatrial.harness.search.present.last_screen import commands_for, describe_effort, last_screen, verdict_of
from seatrial.harness.search.record.result import SearchResult, ShownFinding, ShownGroup
from seatrial.text.ending import LABEL_WIDTH, row
from seatrial.text.screen import as_text, terminal_columns
from seatrial.text.terminal import printable
from seatrial.text.wording import plural


def format_summary(system: str, result: SearchResult, *, verbose: bool = False) -> str:
    """Return the last screen of a search. With `verbose`, all details precede it."""
    return (f"{_details(system, result)}\n\n" if verbose else "") + last_screen(system, result)


def _details(system: str, result: SearchResult) -> str:
    lines = [as_text([verdict_of(system, result)])]
    if result.reason:
        lines.append(format_row("note", result.reason))
    if has_run(result.checklist):
        lines += ["", *(line for item in with_shared_reasons(result.checklist) for line in item_lines(item))]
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
    for group in result.unknown:
        lines += _group("unknown", group.message, group)
    for group in result.exceptions:
        lines += _group("logged", group.message, group)
    return "\n".join([*lines, "", *_coverage(result)])


def item_heading(item: ShownItem) -> str:
    failed = "accepted" if item.is_accepted else "FAILED"
    return (failed if item.state is ItemState.FAILED else item.state).ljust(LABEL_WIDTH) + item.title


def item_lines(item: ShownItem, margin: int = 0) -> list[str]:
    indent, detail = " " * (LABEL_WIDTH + 2), printable(" ".join(item.detail.split()))
    lines = textwrap.wrap(detail, terminal_columns() - margin - len(indent), break_on_hyphens=False)
    lines += [printable(f"logs: {item.run_directory}/nodes")] if item.run_directory else []
    heading = textwrap.wrap(
        printable(item_heading(item)), terminal_columns() - margin, subsequent_indent=indent[2:], break_on_hyphens=False
    )
    return [*heading, *(indent + line for line in lines)]


def _case_of(item: ShownItem) -> dict[str, Any]:
    case = {"checker": f"checklist: {item.title}", "validity": "VALID", "duration_s": item.cpu_s}
    if item.state is ItemState.PASSED:
        return case | {"output": item.detail}
    if item.state is ItemState.FAILED and not item.is_accepted:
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
    return junit({"checkers": cases, "duration_s": result.wall_s or result.cpu_s})


def _finding(finding: ShownFinding) -> Iterator[str]:
    """Yield the lines that present one finding on the console."""
    yield ""
    known = "" if finding.is_new else ", as in an earlier search"
    yield format_row(f"finding {finding.number or ''}", finding.title + known)
    yield from (format_row("", text) for text in (finding.scenario, finding.known_bug, finding.from_entry) if text)
    yield from (
        " " * LABEL_WIDTH + printable(line) for line in story_lines(finding.story, terminal_columns() - LABEL_WIDTH)
    )
    replay, debug, verify = commands_for(finding)
    yield _seen(finding)
    yield from unwrapped_rows(replay=replay, shrink=finding.shrink, debug=debug, verify=verify)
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
    yield format_row(label, text)
    yield from [format_row("remedy", group.remedy)] if group.remedy else ()
    yield _seen(group)
    yield from unwrapped_rows(replay=group.replay)


def _seen(group: ShownGroup) -> str:
    seen = f"in {plural(len(group.seeds), 'trial')}, first after {group.first_cpu_s:.0f} CPU s"
    stored = f"the stored run has {plural(group.faults, 'fault')}"
    reproduction = group.reproduction if isinstance(group, ShownFinding) else None
    if reproduction and reproduction.runs:
        stored += f", and fails under {reproduction.failed} of {reproduction.runs} other seeds"
    return format_row("seen", f"{seen}; {stored}")


def _coverage(result: SearchResult) -> Iterator[str]:
    if effective := [f"{kind} {count:,}" for kind, count in result.faults.items() if count]:
        yield format_row("faults", ", ".join(effective))
    if result.nodes:
        yield from _effort(result)
    yield from (format_row("not tested", text) for text in not_tested(result))
    yield from (format_row("fact", text) for text in known_facts(result))
    yield from unwrapped_rows(report=result.report, keep=result.findings_file)


def _effort(result: SearchResult) -> Iterator[str]:
    """Yield how much the search tried, and whether more time would reach more."""
    yield format_row("tried", describe_effort(result))
    if checked := describe_counts(result.established):
        yield format_row("checked", checked)
    if result.earlier_trials:
        earlier, own = plural(result.earlier_trials, "earlier trial"), result.trials - result.earlier_trials
        yield format_row("resumed", f"the totals include {earlier}; the verdict rests on the other {own:,}")
    if result.findings:
        return
    if result.is_still_gaining:
        yield format_row("depth", f"the search was still reaching {novelty(result)}, so a longer one will test more")
    else:
        yield format_row("depth", f"no {novelty(result)} in the last {result.cpu_s_since_new_situation:.0f} CPU s")


def unwrapped_rows(**by_label: str) -> list[str]:
    """Return a row for each command or path that is not empty. It stays on one line, so that it can be copied."""
    return [label.ljust(LABEL_WIDTH) + printable(text) for label, text in by_label.items() if text]


def format_row(label: str, text: str) -> str:
    return as_text([row(label, text)])
