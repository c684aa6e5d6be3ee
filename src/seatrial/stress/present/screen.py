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
    describe_shards,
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
OMITTED_PHASES: Final = {
    Phase.DELAYS: "delays (--slow)",
    Phase.TOGETHER: "pausing threads with the tests together (--together)",
}


def format_summary(result: StressResult, *, verbose: bool = False, in_color: bool = False) -> str:
    """Return the screen with as many failures as fit, or with all details."""
    end = [*_causes(result, verbose=verbose), *_counts(result, verbose=verbose), *_entries(result, verbose=verbose)]
    end += [*_remarks(result, verbose=verbose), *next_steps(_steps(result), EXTRAS), _verdict(result)]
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
        count = f"{len(omitted):,} more"
        if delayed:
            count += f" ({delayed:,} only with delays of up to --max-delay)"
        yield _line(f"and {count}, which --verbose explains: {', '.join(one.test for one in omitted)}", keep=2)


def paragraphs_of(finding: Finding, title: str, *, verbose: bool) -> Iterator[Paragraph]:
    is_first = finding.number == 1
    rank = FIRST_FINDING if is_first else FURTHER_FINDINGS
    heading = _line(f"{describe_subject(finding, title)} {describe_rate(finding)}", str(finding.number), keep=3)
    yield replace(heading, style=VERDICT_STYLES["UNKNOWN" if finding.doubt else "INVALID"])
    yield _line(finding.message, keep=2 if is_first else 1, rank=FURTHER_FINDINGS)
    yield _line(finding.doubt or describe_need(finding), keep=3 if is_first else 1, rank=rank)
    for place, callers in enumerate(describe_callers(finding)):
        is_essential = is_first and place == 0
        yield _line(callers, keep=3 if is_essential else 0, rank=EXTRAS)
    if comparison := describe_comparison(finding):
        yield _line(comparison, keep=2 if is_first else 0, rank=EXTRAS)
    stacks = finding.stuck if verbose else finding.stuck[:STACKS_MAX]
    for place, threads in enumerate(stacks):
        is_essential = is_first and place < STACKS_MAX // 2
        yield _line(describe_stuck(threads), keep=1 if is_essential else 0, rank=EXTRAS)
    if omitted := sum(threads.count for threads in finding.stuck[len(stacks) :]):
        text = f"and {plural(omitted, 'more thread')}; --verbose prints all"
        yield _line(text, keep=1 if is_first else 0, rank=EXTRAS)
    yield from (_line(note, keep=2 if is_first else 1, rank=rank) for note in finding.notes)


def _line(text: str, number: str = " ", *, keep: int | None = None, rank: int = 0) -> Paragraph:
    return Paragraph(number, " ".join(text.split()), keep=keep, rank=rank, label_columns=NUMBER_WIDTH)


def _causes(result: StressResult, *, verbose: bool) -> Iterator[Paragraph]:
    by_reason: dict[str, list[CaseResult]] = {}
    for case in result.cases:
        if case.reason:
            by_reason.setdefault(case.reason, []).append(case)
    repeats_a_case = any(result.reason.endswith(reason) for reason in by_reason)
    if result.reason and not repeats_a_case:
        label = "cause" if result.validity == "UNKNOWN" else "note"
        yield row(label, result.reason, keep=4, rank=CAUSES)
    groups = list(by_reason.items())
    groups_max = 1 if result.findings else CAUSES_MAX
    shown = groups if verbose else groups[:groups_max]
    for reason, cases in shown:
        yield row("unknown", f"{_names(result, cases, verbose=verbose)}: {reason}", keep=3, rank=CAUSES)
    if omitted := sum(len(cases) for _, cases in groups[len(shown) :]):
        yield row("", f"and {plural(omitted, 'more test')}; --verbose prints all")


def _names(result: StressResult, cases: Sequence[CaseResult], *, verbose: bool) -> str:
    titles = [result.title_of(case.name, case.group) for case in cases]
    if verbose or len(titles) <= NAMES_MAX:
        return ", ".join(titles)
    shown = titles[: NAMES_MAX - 1]
    return f"{', '.join(shown)} and {plural(len(titles) - len(shown), 'more test')}"


def _counts(result: StressResult, *, verbose: bool) -> Iterator[Paragraph]:
    if passed := result.cases_in(State.PASSED):
        yield row("passed", _describe_passed(passed))
        if passed[0].last_line:
            yield row("output", passed[0].last_line, keep=1, rank=EXTRAS)
    dependent = [case for case in result.cases if case.needs_neighbours]
    by_habit = {
        "fails only alone": [case for case in dependent if not case.skips_alone],
        "skips itself alone": [case for case in dependent if case.skips_alone],
    }
    for habit, cases in by_habit.items():
        if cases:
            names, pronoun = _names(result, cases, verbose=verbose), "each" if len(cases) > 1 else "it"
            yield row("together", f"{names}: {pronoun} {habit}, and so ran with the other tests", keep=2, rank=CAUSES)
    if skipped := sum(case.skipped for case in result.cases):
        yield row("skipped", plural(skipped, "test"))
    if result.left_out:
        yield row("left out", ", ".join(plural(count, noun) for noun, count in result.left_out.items()))
    if result.coverage:
        coverage = "; ".join(line.removeprefix("coverage: ") for line in result.coverage)
        yield row("coverage", coverage, keep=1, rank=EXTRAS)


def _entries(result: StressResult, *, verbose: bool) -> Iterator[Paragraph]:
    """Yield the entries of `--findings`, apart from those that are findings again."""
    keep = None if verbose else 2
    accepted = [f"{one.title} ({one.accepted})" for one in result.entries if one.accepted and one.failed]
    unseen = [one for one in result.entries if not one.failed]
    titles_by_label = {
        "accepted": accepted,
        "not seen": [f"{one.title}, in {plural(one.schedules, 'schedule')}" for one in unseen if one.schedules],
        "not run": [one.title for one in unseen if not one.schedules and not result.is_one_shard],
    }
    for label, titles in titles_by_label.items():
        if titles:
            yield row(label, "; ".join(titles), keep=keep, rank=CAUSES)


def _describe_passed(passed: Sequence[CaseResult]) -> str:
    least, most = min(case.schedules for case in passed), max(case.schedules for case in passed)
    schedules = plural(most, "schedule") if least == most else f"{least:,} to {most:,} schedules"
    tests = sum(case.tests for case in passed)
    text = f"{tests:,} tests, each in {schedules}" if tests > 1 else f"{plural(tests, 'test')}, in {schedules}"
    if subtests := sum(case.subtests for case in passed):
        text += f"; {plural(subtests, 'subtest')} also ran alone"
    return text


def _remarks(result: StressResult, *, verbose: bool) -> Iterator[Paragraph]:
    """Yield what the time has not allowed, and what else has happened."""
    keep = 0 if result.findings else 1
    if costly := [case for case in result.cases if case.is_costly]:
        names = _names(result, sorted(costly, key=lambda case: (case.schedules > 0, -case.wall_s)), verbose=verbose)
        yield row("costly", f"{names}: put off until the cheap tests had run", keep=keep, rank=EXTRAS)
    if result.least_schedules is not None:
        if result.least_schedules:
            text = f"each concurrent test had at least {plural(result.least_schedules, 'schedule')}"
        else:
            text = "some tests or subtests had no schedule of their own"
        if result.sufficient_time_limit_s:
            text += f"; --runs {AMPLE_SCHEDULES} would need about {as_option(result.sufficient_time_limit_s)}"
        yield row("time", text, keep=2, rank=CAUSES)
    if result.omitted_phases:
        phases = " and ".join(OMITTED_PHASES[phase] for phase in result.omitted_phases)
        yield row("not tried", phases, keep=keep, rank=EXTRAS)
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
    if result.findings and result.findings_file:
        steps.append(Step(shlex.quote(result.findings_file), "for --findings", may_go=True))
    return [*steps, Step(file, "the full result", may_go=True)]


def _verdict(result: StressResult) -> Paragraph:
    counts = plural(result.failing_tests, "failing test")
    if unknown := len(result.cases_in(State.UNKNOWN)):
        counts += f" and {unknown:,} unknown"
    max_delay = f"{result.max_delay_ms:g}ms" if result.max_delay_ms else "0"
    effort = f"{plural(result.schedules, 'schedule')}, {result.wall_s:,.0f} s"
    has_one_seed = all(part.seed == result.seed for part in result.parts)
    options = (f"--seed {result.seed}, " if has_one_seed else "") + f"--max-delay {max_delay}"
    summary = f"{counts} in {effort}, {options}" if result.cases else "no test ran"
    if shards := describe_shards(result):
        summary += f"; {shards}"
    # The terminal wraps it, so that the verdict is in the last line of a log.
    return replace(row(result.validity, summary), style=VERDICT_STYLES[result.validity], verbatim=True)
