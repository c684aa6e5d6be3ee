"""The summary of `seatrial stress`, which fits one screen.

Invariant: the verdict, the next commands and the number of the tests in each state are never omitted.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from seatrial.stress.directories import REPORT
from seatrial.stress.present.reasons import as_option
from seatrial.stress.present.wording import (
    command_for,
    describe_callers,
    describe_comparison,
    describe_need,
    describe_rate,
    describe_stuck,
    describe_subject,
)
from seatrial.stress.result import CaseResult, Finding, Need, Phase, State, StressResult
from seatrial.stress.tracks import AMPLE_SCHEDULES
from seatrial.text.ending import GAP, ROWS_MAX, Step, next_steps, row
from seatrial.text.screen import Paragraph, as_text, rows_of, terminal_columns
from seatrial.text.wording import plural

NUMBER_WIDTH: Final = 4
FINDINGS_MAX: Final = 6
STACKS_MAX: Final = 6
CAUSES_MAX: Final = 3
NAMES_MAX: Final = 3
NOTES_MAX: Final = 2
# On a full screen, the parts of the highest rank are shortened first.
FIRST_FINDING, CAUSES, FURTHER_FINDINGS, EXTRAS = range(4)
VERDICT_STYLES: Final = {"VALID": "bold green", "INVALID": "bold red", "UNKNOWN": "bold yellow"}
OMITTED_PHASES: Final = {Phase.DELAYS: "delays (--slow)", Phase.TOGETHER: "holds with the tests together (--together)"}


def format_summary(result: StressResult, *, verbose: bool = False, in_color: bool = False) -> str:
    """Return the screen with as many failures as fit, or with all details."""
    end = [*_causes(result, verbose=verbose), *_counts(result, verbose=verbose), *_remarks(result, verbose=verbose)]
    end += [*next_steps(_steps(result), EXTRAS), _verdict(result)]
    if verbose:
        failures = (*result.findings, *result.doubted)
        parts = [part for one in failures for part in (*_story(result, one, verbose=True), GAP)]
        return as_text([*parts, *end], in_color=in_color)
    for shown in range(FINDINGS_MAX, 0, -1):
        parts = list(_findings(result, shown))
        paragraphs = [*parts, GAP, *end] if parts else end
        if rows_of([as_text(paragraphs, ROWS_MAX)], terminal_columns()) <= ROWS_MAX:
            break
    return as_text(paragraphs, ROWS_MAX, in_color=in_color)


def _story(result: StressResult, finding: Finding, *, verbose: bool = False) -> Iterator[Paragraph]:
    return paragraphs_of(finding, result.title_of(finding.test, finding.group), verbose=verbose)


def _findings(result: StressResult, shown: int) -> Iterator[Paragraph]:
    for finding in result.findings[:shown]:
        yield from _story(result, finding)
    if omitted := result.findings[shown:]:
        delayed = sum(finding.needs is Need.DELAY for finding in omitted)
        count = f"{len(omitted):,} more" + (f" ({delayed:,} only with delays of up to --max-delay)" if delayed else "")
        yield _line(f"and {count}, which --verbose explains: {', '.join(one.test for one in omitted)}", keep=2)


def paragraphs_of(finding: Finding, title: str, *, verbose: bool) -> Iterator[Paragraph]:
    is_first = finding.number == 1
    rank = FIRST_FINDING if is_first else FURTHER_FINDINGS
    heading = _line(f"{describe_subject(finding, title)} {describe_rate(finding)}", str(finding.number), keep=3)
    yield replace(heading, style=VERDICT_STYLES["UNKNOWN" if finding.doubt else "INVALID"])
    yield _line(finding.message, keep=2 if is_first else 1, rank=FURTHER_FINDINGS)
    yield _line(finding.doubt or describe_need(finding), keep=3 if is_first else 1, rank=rank)
    for place, callers in enumerate(describe_callers(finding)):
        yield _line(callers, keep=3 if is_first and place == 0 else 0, rank=EXTRAS)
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
    shown = cases if verbose or len(cases) <= NAMES_MAX else cases[: NAMES_MAX - 1]
    names = ", ".join(result.title_of(case.name, case.group) for case in shown)
    return names + (f" and {plural(len(cases) - len(shown), 'more test')}" if len(shown) < len(cases) else "")


def _counts(result: StressResult, *, verbose: bool) -> Iterator[Paragraph]:
    if passed := result.cases_in(State.PASSED):
        least, most = min(case.schedules for case in passed), max(case.schedules for case in passed)
        schedules = plural(most, "schedule") if least == most else f"{least:,} to {most:,} schedules"
        tests = sum(case.tests for case in passed)
        text = f"{plural(tests, 'test')}, {'each ' * (tests > 1)}in {schedules}"
        if subtests := sum(case.subtests for case in passed):
            text += f"; {plural(subtests, 'subtest')} also ran alone"
        yield row("passed", text)
        yield from (row("output", case.last_line, keep=1, rank=EXTRAS) for case in passed[:1] if case.last_line)
    for skips_alone, habit in ((False, "fails only alone"), (True, "skips itself alone")):
        if dependent := [case for case in result.cases if case.needs_neighbours and case.skips_alone is skips_alone]:
            subject = f"{_names(result, dependent, verbose=verbose)}: {'each' if len(dependent) > 1 else 'it'}"
            yield row("together", f"{subject} {habit}, and so ran with its neighbours", keep=2, rank=CAUSES)
    if skipped := sum(case.skipped for case in result.cases):
        yield row("skipped", plural(skipped, "test"))
    if result.left_out:
        yield row("left out", ", ".join(plural(count, noun) for noun, count in result.left_out.items()))
    if result.coverage:
        yield row(
            "coverage", "; ".join(line.removeprefix("coverage: ") for line in result.coverage), keep=1, rank=EXTRAS
        )


def _remarks(result: StressResult, *, verbose: bool) -> Iterator[Paragraph]:
    """Yield what the time has not allowed, and what else has happened."""
    keep = 0 if result.findings else 1
    if costly := [case for case in result.cases if case.is_costly]:
        names = _names(result, sorted(costly, key=lambda case: (case.schedules > 0, -case.wall_s)), verbose=verbose)
        yield row("costly", f"{names}: put off until the cheap tests had run", keep=keep, rank=EXTRAS)
    if result.least_schedules is not None:
        text = f"each concurrent test had at least {plural(result.least_schedules, 'schedule')}"
        text = text if result.least_schedules else "some tests or subtests had no schedule of their own"
        if result.sufficient_time_limit_s:
            text += f"; --runs {AMPLE_SCHEDULES} would need about {as_option(result.sufficient_time_limit_s)}"
        yield row("time", text, keep=2, rank=CAUSES)
    if result.omitted_phases:
        yield row(
            "not tried", " and ".join(OMITTED_PHASES[one] for one in result.omitted_phases), keep=keep, rank=EXTRAS
        )
    notes = result.notes if verbose else result.notes[:NOTES_MAX]
    yield from (row("note", note, keep=keep, rank=EXTRAS) for note in notes)
    if omitted := len(result.notes) - len(notes):
        yield row("", f"and {plural(omitted, 'more note')}; --verbose prints all", keep=0, rank=EXTRAS)


def _steps(result: StressResult) -> list[Step]:
    steps = [
        Step(command_for(action, finding), purpose)
        for finding in (*result.findings, *result.doubted)[:1]
        for action, purpose in (("run", "replay it"), ("debug", "open it in gdb"), ("verify", "check a fix"))
    ]
    file = shlex.quote(str(Path(result.directory, REPORT))) if result.directory else ""
    return [*steps, Step(file, "the full result", may_go=True)]


def _verdict(result: StressResult) -> Paragraph:
    unknown = len(result.cases_in(State.UNKNOWN))
    parts = [plural(result.failing_tests, "failing test"), *([f"{unknown:,} unknown"] if unknown else [])]
    effort = f"{plural(result.schedules, 'schedule')}, {result.wall_s:,.0f} s, --seed {result.seed}"
    effort += f", --max-delay {result.max_delay_ms:g}{'ms' if result.max_delay_ms else ''}"
    summary = f"{' and '.join(parts)} in {effort}" if result.cases else "no test ran"
    # The terminal wraps it, so that the verdict is in the last line of a log.
    return replace(row(result.validity, summary), style=VERDICT_STYLES[result.validity], verbatim=True)
