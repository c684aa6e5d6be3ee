"""The summary of `seatrial stress`, which fits one screen.

Invariant: the verdict, the next commands and the number of the tests in each state are never omitted.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from seatrial.stress.directories import REPORT
from seatrial.stress.present.wording import (
    command_for,
    describe_comparison,
    describe_need,
    describe_rate,
    describe_stuck,
)
from seatrial.stress.result import CaseResult, Finding, State, StressResult
from seatrial.text.ending import GAP, ROWS_MAX, Step, next_steps, row
from seatrial.text.screen import Paragraph, as_text, rows_of, terminal_columns
from seatrial.text.wording import plural

NUMBER_WIDTH: Final = 4
FINDINGS_MAX: Final = 6
STACKS_MAX: Final = 6
CAUSES_MAX: Final = 3
NAMES_MAX: Final = 3
# On a full screen, the parts of the highest rank are shortened first.
FIRST_FINDING, CAUSES, FURTHER_FINDINGS, EXTRAS = range(4)


def format_summary(result: StressResult, *, verbose: bool = False) -> str:
    """Return the screen with as many findings as fit, or with all details."""
    end = [*_causes(result, verbose=verbose), *_counts(result), *next_steps(_steps(result), EXTRAS), _verdict(result)]
    findings = [
        list(paragraphs_of(one, result.title_of(one.test, one.group), verbose=verbose)) for one in result.findings
    ]
    if verbose or not findings:
        parts = [part for finding in findings for part in (*finding, GAP)]
        return as_text([*parts, *end], None if verbose else ROWS_MAX)
    for shown in range(min(len(findings), FINDINGS_MAX), 0, -1):
        parts = [part for finding in findings[:shown] for part in finding]
        if omitted := [finding.test for finding in result.findings[shown:]]:
            parts.append(_line(f"and {len(omitted):,} more, which --verbose explains: {', '.join(omitted)}", keep=2))
        text = as_text([*parts, GAP, *end], ROWS_MAX)
        if rows_of([text], terminal_columns()) <= ROWS_MAX:
            break
    return text


def paragraphs_of(finding: Finding, title: str, *, verbose: bool) -> Iterator[Paragraph]:
    is_first = finding.number == 1
    rank = FIRST_FINDING if is_first else FURTHER_FINDINGS
    yield _line(f"{title} {describe_rate(finding)}", str(finding.number), keep=3)
    yield _line(finding.message, keep=2 if is_first else 1, rank=FURTHER_FINDINGS)
    yield _line(describe_need(finding), keep=3 if is_first else 1, rank=rank)
    if comparison := describe_comparison(finding):
        yield _line(comparison, keep=2 * is_first, rank=EXTRAS)
    stacks = finding.stuck if verbose else finding.stuck[:STACKS_MAX]
    for place, threads in enumerate(stacks):
        yield _line(describe_stuck(threads), keep=int(is_first and place < STACKS_MAX // 2), rank=EXTRAS)
    if omitted := sum(threads.count for threads in finding.stuck[len(stacks) :]):
        yield _line(f"and {plural(omitted, 'more thread')}; --verbose prints all", keep=int(is_first), rank=EXTRAS)
    yield from (_line(note, keep=2 if is_first else 1, rank=rank) for note in finding.notes)


def _line(text: str, number: str = " ", *, keep: int | None = None, rank: int = 0) -> Paragraph:
    return Paragraph(number, " ".join(text.split()), keep=keep, rank=rank, label_columns=NUMBER_WIDTH)


def _causes(result: StressResult, *, verbose: bool) -> Iterator[Paragraph]:
    by_reason: dict[str, list[CaseResult]] = {}
    for case in result.cases:
        if case.reason:
            by_reason.setdefault(case.reason, []).append(case)
    if result.reason and not any(result.reason.endswith(reason) for reason in by_reason):
        yield row("cause" if result.validity == "UNKNOWN" else "note", result.reason, keep=4, rank=CAUSES)
    groups = list(by_reason.items())
    shown = groups if verbose else groups[: 1 if result.findings else CAUSES_MAX]
    for reason, cases in shown:
        yield row("unknown", f"{_names(result, cases, verbose=verbose)}: {reason}", keep=3, rank=CAUSES)
    if omitted := sum(len(cases) for _, cases in groups[len(shown) :]):
        yield row("", f"and {plural(omitted, 'more test')}; --verbose prints all")


def _names(result: StressResult, cases: Sequence[CaseResult], *, verbose: bool) -> str:
    if len(cases) > NAMES_MAX and not verbose:
        return plural(len(cases), "test")
    return ", ".join(result.title_of(case.name, case.group) for case in cases)


def _counts(result: StressResult) -> Iterator[Paragraph]:
    if passed := result.cases_in(State.PASSED):
        least, most = min(case.schedules for case in passed), max(case.schedules for case in passed)
        schedules = plural(most, "schedule") if least == most else f"{least:,} to {most:,} schedules"
        tests = sum(case.tests for case in passed)
        yield row("passed", f"{plural(tests, 'test')}, {'each ' * (tests > 1)}in {schedules}")
        yield from (row("output", case.last_line, keep=1, rank=EXTRAS) for case in passed[:1] if case.last_line)
    if skipped := sum(case.skipped for case in result.cases):
        yield row("skipped", plural(skipped, "test"))
    if result.left_out:
        yield row("left out", ", ".join(plural(count, noun) for noun, count in result.left_out.items()))
    if result.coverage:
        yield row(
            "coverage", "; ".join(line.removeprefix("coverage: ") for line in result.coverage), keep=1, rank=EXTRAS
        )


def _steps(result: StressResult) -> list[Step]:
    steps = [
        Step(command_for(action, finding), purpose)
        for finding in result.findings[:1]
        for action, purpose in (("run", "replay it"), ("debug", "open it in gdb"), ("verify", "check a fix"))
    ]
    file = shlex.quote(str(Path(result.directory, REPORT))) if result.directory else ""
    return [*steps, Step(file, "the full result", may_go=True)]


def _verdict(result: StressResult) -> Paragraph:
    unknown = len(result.cases_in(State.UNKNOWN))
    parts = [plural(len(result.findings), "failing test"), *([f"{unknown:,} unknown"] if unknown else [])]
    effort = f"{plural(result.schedules, 'schedule')}, {result.wall_s:,.0f} s, --seed {result.seed}"
    return row(result.validity, f"{' and '.join(parts)} in {effort}" if result.cases else "no test ran")
