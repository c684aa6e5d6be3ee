"""Fills a `StressResult` from the records of a session and the judge's decisions about them."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from msgspec import structs

from seatrial.stress import hangs
from seatrial.stress.entries import Entry
from seatrial.stress.estimates import remaining_s
from seatrial.stress.evidence import Cause, Seen
from seatrial.stress.judging import JudgedCase, JudgedFailure, verdict_on
from seatrial.stress.observations import judge_tracks, judged_failures, seen_in
from seatrial.stress.present.reasons import End, describe_controls, describe_doubt, duration, listed, quoted
from seatrial.stress.reading import THREAD_DEATH, plain
from seatrial.stress.reports import without_events
from seatrial.stress.result import (
    CaseResult,
    EntryResult,
    Finding,
    Need,
    Phase,
    ProgramResult,
    Rate,
    State,
    StressResult,
    Symptom,
)
from seatrial.stress.settings import Settings
from seatrial.stress.sources import path_of, source_at
from seatrial.stress.suites.model import Suite
from seatrial.stress.tracks import AMPLE_SCHEDULES, Inquiry, Kept, ProgramTracks, Track
from seatrial.text.wording import plural

OUTPUT_BYTES: Final = 16_000

Reported = list[tuple[Inquiry, Finding]]


def result_of(
    programs: Sequence[ProgramTracks], suite: Suite, settings: Settings, end: End, problem: str, wall_s: float
) -> StressResult:
    """Return the result, apart from its command. `problem` is what has ended the session early, if anything."""
    judged = [judge_tracks(program) for program in programs]
    failures = [pair for program, one in zip(programs, judged, strict=True) for pair in judged_failures(program, one)]
    reported = _numbered([(inquiry, one) for inquiry, one in failures if one.standing.is_reported], end)
    cases = []
    for program, judged_program in zip(programs, judged, strict=True):
        cases += _cases_of(program, judged_program.cases, reported, end)
    validity = verdict_on(judged, ended_early=bool(problem))
    suite.leave_out("leak check", sum(track.omits_leak_check for one in programs for track in one.tracks))
    notes = [*_notes_on_deaths(programs), *suite.notes, *_notes_on_limits(programs)]
    notes += [*_notes_on_starts(programs), *_notes_on_subtests(failures)]
    tracks = [one for program in programs for track in program.tracks for one in (track, *track.subtests)]
    notes += _notes_on_languages(tracks)
    least = _least_schedules(tracks) if end is End.USUAL else None
    sufficient_s = 0
    if least is not None and least < AMPLE_SCHEDULES:
        sufficient_s = math.ceil(wall_s + remaining_s(tracks, AMPLE_SCHEDULES, settings.jobs))
    if not settings.sought and end is End.USUAL:
        notes += _notes_on_whole_programs(programs)
    return StressResult(
        validity=validity,
        reason=problem or (why_unknown(cases) if validity == "UNKNOWN" else ""),
        ended_early=bool(problem),
        command=(),
        seed=settings.seed,
        slow=settings.slow,
        max_delay_ms=settings.max_delay_ns / 1e6,
        findings=tuple(finding for _, finding in reported if not finding.doubt),
        doubted=tuple(finding for _, finding in reported if finding.doubt),
        cases=tuple(cases),
        programs=tuple(_program_result(one.whole) for one in programs if one.whole),
        omitted_phases=tuple(_omitted_phases(programs, tracks, settings)) if end is End.USUAL else (),
        notes=tuple(notes),
        least_schedules=least,
        sufficient_time_limit_s=sufficient_s,
        entries=tuple(_result_of_entry(entry, programs) for entry in settings.entries),
        left_out=suite.left_out,
        coverage=tuple(suite.coverage),
        build_output=suite.build_output,
        wall_s=round(wall_s, 2),
    )


def _result_of_entry(entry: Entry, programs: Sequence[ProgramTracks]) -> EntryResult:
    tracks = [one for program in programs for track in program.all_tracks for one in (track, *track.subtests)]
    concerned = [track for track in tracks if entry in track.lookout.retried or entry in track.lookout.recurred]
    return EntryResult(
        title=entry.title,
        accepted=entry.accepted,
        failed=sum(track.lookout.recurred[entry] for track in concerned),
        schedules=sum(track.schedules for track in concerned if not track.ran_no_test),
    )


def _least_schedules(tracks: Sequence[Track]) -> int | None:
    sound = (track for track in tracks if not track.cannot_be_tested and not track.suspects)
    return min((track.schedules for track in sound if track.may_be_concurrent), default=None)


def _omitted_phases(programs: Sequence[ProgramTracks], tracks: Sequence[Track], settings: Settings) -> Iterator[Phase]:
    """Yield the phases that have run no schedule, although they had something to test."""
    concurrent = [track for track in tracks if track.source.is_concurrent and not track.cannot_be_tested]
    could_delay = settings.max_delay_ns > 0 and bool(concurrent)
    if could_delay and not any(track.efforts[Phase.DELAYS].ended for track in concurrent):
        yield Phase.DELAYS
    wholes = [program.whole for program in programs if program.whole and program.has_neighbours]
    if wholes and not any(whole.schedules > 1 for whole in wholes):
        yield Phase.TOGETHER


def why_unknown(cases: Sequence[CaseResult]) -> str:
    if unknown := [case for case in cases if case.state is State.UNKNOWN]:
        return f"{plural(len(unknown), 'test')} had no verdict; {unknown[0].name}: {unknown[0].reason}"
    if any(case.state is State.ACCEPTED for case in cases):
        return "no test has passed, because an accepted failure has ended every schedule"
    return "all tests were skipped" if cases else "the command selects no test"


def rank_of(finding: Finding) -> tuple[bool, bool, float, bool]:
    """Put the races first, then the failures that always occur, those that need a delay, and the doubted ones."""
    return bool(finding.doubt), finding.needs is Need.DELAY, finding.delay_ms, finding.needs is Need.NOTHING


def _numbered(failures: Sequence[tuple[Inquiry, JudgedFailure]], end: End) -> Reported:
    reported = [(inquiry, _finding_of(inquiry, judged, end)) for inquiry, judged in failures]
    ranked = sorted(reported, key=lambda pair: rank_of(pair[1]))
    return [(inquiry, structs.replace(one, number=number)) for number, (inquiry, one) in enumerate(ranked, 1)]


def _cases_of(program: ProgramTracks, judged: Sequence[JudgedCase], reported: Reported, end: End) -> list[CaseResult]:
    """A case whose filters have selected no test is omitted. A whole program is a case if no test has its failure."""
    names = {track.case.name for track in program.tracks}
    failures: dict[str | None, list[Finding]] = {}
    for inquiry, finding in reported:
        if inquiry.program is program:
            name = finding.test if inquiry.is_of_whole else inquiry.track.case.name
            failures.setdefault(name if name in names else None, []).append(finding)
    cases = [
        _with_failures(_case_result(program, track, one, end), failures.get(track.case.name, ()))
        for track, one in zip(program.tracks, judged, strict=True)
    ]
    if program.whole and None in failures:
        whole, first = program.whole.case, failures[None][0]
        state = State.UNKNOWN if first.doubt else State.FAILED
        reason = first.doubt and f"{first.doubt} ({quoted(first.message)})"
        case = CaseResult(name=whole.name, group=whole.group, state=state, reason=reason)
        cases.append(_with_failures(case, failures[None]))
    return [case for case in cases if case.state is not State.SKIPPED or case.skipped]


def _with_failures(case: CaseResult, failures: Sequence[Finding]) -> CaseResult:
    findings = tuple(failure.number for failure in failures if not failure.doubt)
    return structs.replace(case, findings=findings, doubted=tuple(one.number for one in failures if one.doubt))


def _case_result(program: ProgramTracks, track: Track, judged: JudgedCase, end: End) -> CaseResult:
    stressed = program.whole if judged.needs_neighbours and program.whole else track
    skips_alone = judged.needs_neighbours and track.ran_no_test
    if skips_alone:  # It has run with its neighbours.
        tests, skipped = track.tests, 0
    else:
        tests = 0 if track.first.ran == 0 else track.tests
        skipped = min(1, track.first.skipped) if track.case.is_one_test else track.first.skipped
    return CaseResult(
        name=track.case.name,
        group=track.case.group,
        state=judged.state,
        schedules=stressed.schedules,
        tests=tests,
        skipped=skipped,
        wall_s=round(track.wall_s, 3),
        virtual_s=round(track.virtual_s, 3),
        reason=_reason_of(program, track, judged, end),
        last_line=track.last_line,
        is_concurrent=stressed.source.is_concurrent,
        held=stressed.held,
        needs_neighbours=judged.needs_neighbours,
        skips_alone=skips_alone,
        is_costly=track.is_costly,
        accepted=program.accepted_in(track),
        always_fails=judged.always_fails,
        subtests=sum(subtest.schedules > 0 for subtest in track.subtests),
        subtest_schedules=sum(subtest.schedules for subtest in track.subtests),
        reported_tests={} if track.case.is_one_test else _reported_tests(track),
    )


def _reported_tests(track: Track) -> dict[str, State]:
    """A schedule that has hung or crashed has not reached all tests, so one that has passed comes first."""
    return dict((track.passing.reading if track.passing else track.first).states)


def _reason_of(program: ProgramTracks, track: Track, judged: JudgedCase, end: End) -> str:
    if judged.doubt is None:
        return ""
    if judged.doubted is None:
        reason = describe_doubt(judged.doubt, end)
        was_cut_by_time = judged.doubt.cause is Cause.NO_SCHEDULE and end is End.USUAL
        if was_cut_by_time and track.cut_s >= 1:
            reason += f", or set --timeout if it should end within {duration(track.cut_s)} of virtual time"
        return reason
    suspects = [suspect for _, suspect in track.all_suspects]
    if program.whole:
        suspects += program.whole.suspects
    failure = next(one.simplest.failure for one in suspects if one.identity == judged.doubted.identity)
    name = "" if failure.test in ("", track.case.name) else f"{failure.test}: "
    return name + describe_doubt(judged.doubt, end, failure)


def _program_result(whole: Track) -> ProgramResult:
    return ProgramResult(name=whole.case.name, group=whole.case.group, schedules=whole.schedules)


def _finding_of(inquiry: Inquiry, judged: JudgedFailure, end: End) -> Finding:
    _, track, suspect = inquiry
    failure, run = suspect.simplest
    effort, kept = track.efforts[suspect.phase], suspect.kept or Kept(holds=(), stuck=())
    with_holds, without_holds = suspect.comparison if run.schedule.holds else (Rate(), Rate())
    return Finding(
        number=0,
        test=failure.test or track.case.name,
        group=track.case.group,
        symptom=failure.symptom,
        message=failure.message,
        failed=effort.failed[suspect.identity],
        schedules=effort.ended,
        needs=_need_of(inquiry),
        holds=kept.holds,
        is_shrunk=suspect.is_shrunk,
        with_holds=with_holds,
        without_holds=without_holds,
        stuck=failure.stuck or kept.stuck,
        notes=(*_notes_on_failure(inquiry, judged), *kept.notes),
        output=plain(without_events(run.outcome.output)[-OUTPUT_BYTES:].decode(errors="replace")),
        directory=str(kept.directory or ""),
        subtest=failure.subtest,
        place=failure.location,
        source=source_at(failure.location, track.case.invocation.directory),
        path=path_of(failure.location.file, track.case.invocation.directory),
        is_after_test=failure.is_after_test,
        with_neighbours=inquiry.is_of_whole,
        doubt=describe_doubt(judged.doubt, end) if judged.doubt else "",
    )


def _need_of(inquiry: Inquiry) -> Need:
    failure, run = inquiry.suspect.simplest
    if run.schedule.holds:
        return Need.DELAY if run.is_delayed else Need.HOLDS
    is_constant = all(seen_in(reading, failure) is Seen.FAILED_ALIKE for reading in inquiry.track.unheld)
    return Need.NOTHING if is_constant else Need.ORDER


def _notes_on_failure(inquiry: Inquiry, judged: JudgedFailure) -> Iterator[str]:
    _, track, suspect = inquiry
    failure = suspect.simplest.failure
    named_as = Path(failure.location.file).name or failure.location.function
    if failure.symptom is Symptom.CRASH and named_as not in failure.message:
        yield f"it crashed at {failure.location.describe()}"
    if hangs.is_cut(track.runner, suspect.first.run):
        usual = duration(track.durations.longest_s)
        yield f"the schedules that ended took at most {usual}; if it can need so much longer, set --timeout"
    if judged.evidence.in_whole_test is Seen.FAILED_ALIKE:
        yield "this subtest ran alone, and then failed alike inside its whole test"
    alone = inquiry.track_alone
    if alone and _has_only_passed(alone):
        yield f"alone, it passed {plural(alone.schedules, 'schedule')}"
    yield from describe_controls(judged.evidence, ran_alone=track.case.is_one_test)


def _has_only_passed(track: Track) -> bool:
    has_run = track.schedules > 0 and not track.ran_no_test
    return has_run and not track.suspects


def _notes_on_deaths(programs: Sequence[ProgramTracks]) -> Iterator[str]:
    if names := [track.case.name for program in programs for track in program.tracks if track.has_unnoticed_death]:
        yield f"{listed(names)} passed although a thread died of an exception; add --fail-on '{THREAD_DEATH}'"


def _notes_on_limits(programs: Sequence[ProgramTracks]) -> Iterator[str]:
    """Name the limits of the engine that only the work after the first round has met."""
    for program in programs:
        for track in program.all_tracks:
            if track is program.whole:
                how, limit = "run whole", track.later_limit or track.limit
            else:
                how, limit = "with delays", track.later_limit
            if limit:
                yield f"{track.case.name}, {how}, met a limit of the engine: {limit}"


def _notes_on_languages(tracks: Sequence[Track]) -> Iterator[str]:
    if any(runtime.has_one_thread for track in tracks for runtime in track.without_lines):
        yield "Node.js has one thread of JavaScript, so it was held only at its system calls"


def _notes_on_starts(programs: Sequence[ProgramTracks]) -> Iterator[str]:
    for reason in sorted({track.without_template for program in programs for track in program.tracks} - {""}):
        yield f"the collected tests could not be reused, so each schedule was slower: {reason}"


def _notes_on_subtests(failures: Sequence[tuple[Inquiry, JudgedFailure]]) -> Iterator[str]:
    dismissed = [inquiry for inquiry, judged in failures if judged.evidence.in_whole_test is Seen.PASSED]
    if names := [inquiry.track.case.subtest for inquiry in dismissed if inquiry.suspect.in_whole_test]:
        yield f"{listed(names)} failed alone, but not when threads waited at the same places inside the whole test"


def _notes_on_whole_programs(programs: Sequence[ProgramTracks]) -> Iterator[str]:
    wholes = [program.whole for program in programs if program.whole]
    if omitted := [whole.case.group for whole in wholes if not whole.schedules and not whole.cannot_be_tested]:
        yield f"no time remained to run the tests of {listed(omitted)} together, as the command itself does"
