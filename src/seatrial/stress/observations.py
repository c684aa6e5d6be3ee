"""Turns the records of a program's cases into the evidence that the judge reads. It starts no run."""

from __future__ import annotations

from collections.abc import Iterator

from seatrial.engine.command import Ending
from seatrial.stress import hangs
from seatrial.stress.evidence import (
    NOT_YET_RUN,
    WHOLE_TEST_SCHEDULES,
    CaseEvidence,
    Cause,
    ControlResult,
    Doubt,
    FailureEvidence,
    Obstacle,
    ProgramEvidence,
    Seen,
)
from seatrial.stress.failures import Failure
from seatrial.stress.judging import JudgedFailure, JudgedProgram, judge
from seatrial.stress.reading import Reading
from seatrial.stress.result import Symptom
from seatrial.stress.runs import DEADLINE_WORK_S, Run
from seatrial.stress.tracks import Inquiry, ProgramTracks, Track


def judge_tracks(program: ProgramTracks) -> JudgedProgram:
    cases = tuple(_evidence_of_case(program, track) for track in program.tracks)
    whole = _evidence_of_case(program, program.whole) if program.whole else None
    return judge(ProgramEvidence(cases, whole))


def judged_failures(program: ProgramTracks, judged: JudgedProgram) -> Iterator[tuple[Inquiry, JudgedFailure]]:
    """Yield each failure of a program with its judgement. One that has occurred since it was judged is omitted."""
    failures_by_track = [*(case.failures for case in judged.cases), judged.whole_failures]
    for test, failures in zip(program.all_tracks, failures_by_track, strict=False):
        for (track, suspect), failure in zip(test.all_suspects, failures, strict=False):
            yield Inquiry(program, track, suspect), failure


def judgement_of(inquiry: Inquiry) -> JudgedFailure:
    pairs = judged_failures(inquiry.program, judge_tracks(inquiry.program))
    return next(judged for other, judged in pairs if other.suspect is inquiry.suspect)


def _evidence_of_case(program: ProgramTracks, track: Track) -> CaseEvidence:
    return CaseEvidence(
        name=track.case.name,
        schedules=track.schedules,
        lacks_holds=track.lacks_holds,
        ran_no_test=track.ran_no_test,
        runs_with_neighbours=track.ran_no_test and _has_run(program.whole, track.case.name),
        has_accepted_failure=bool(program.accepted_in(track)),
        always_fails=bool(track.lookout.accepted) and not (track.passing or track.first.passed),
        obstacles=tuple(_obstacles_of(track)),
        failures=tuple(evidence_of(Inquiry(program, *suspect)) for suspect in track.all_suspects),
    )


def _has_run(whole: Track | None, test: str) -> bool:
    if whole is None:
        return False
    return test in (whole.first.passed or ()) or any(suspect.identity.test == test for suspect in whole.suspects)


def _obstacles_of(track: Track) -> Iterator[Doubt]:
    if track.case.obstacle:
        yield track.case.obstacle
    if track.first.usage_error:
        yield Doubt(Cause.USAGE_ERROR, (track.first.usage_error,))
    if track.first.cached_result:
        yield Doubt(Cause.CACHED_RESULT, (track.first.cached_result,))
    if track.limit:
        yield Doubt(Cause.ENGINE_LIMIT, (track.limit,))
    if track.has_exceeded_deadline:
        yield Doubt(Cause.DEADLINE, times_s=(DEADLINE_WORK_S,))
    if track.has_unread_output:
        yield Doubt(Cause.OUTPUT_TOO_LONG)
    for runtime in sorted(track.without_lines):
        if not runtime.has_one_thread and not track.ran_no_test:
            yield Doubt(Cause.LINES_NOT_HELD, (f"{runtime.language}, because {runtime.problem}",))
    has_failed = any(suspect.phase is track.main_phase for suspect in track.suspects)
    has_passed = track.schedules > 0 and not has_failed and not track.lookout.accepted
    if has_passed and track.durations.may_hang(track.cut_s, track.cut_wall_s):
        yield Doubt(Cause.MAY_HANG, times_s=(track.cut_s, track.durations.longest_s))


def evidence_of(inquiry: Inquiry) -> FailureEvidence:
    program, track, suspect = inquiry
    failure, run = suspect.simplest
    whole = program.whole if program.has_neighbours and not inquiry.is_of_whole else None
    with_neighbours = _native_result(failure, whole.native) if whole else None
    return FailureEvidence(
        identity=suspect.identity,
        symptom=failure.symptom,
        needs_delay=run.is_delayed,
        refused=tuple(call for call in run.outcome.refused if call not in track.harmless),
        contacts=run.outcome.contacts,
        denials=run.outcome.denials.calls,
        lacking=(*run.outcome.refused, *run.outcome.absent),
        without_holds=result_without_holds(failure, track),
        without_engine=_result_without_engine(failure, track),
        with_neighbours=with_neighbours,
        in_whole_test=seen_in_whole_test(inquiry),
    )


def seen_in_whole_test(inquiry: Inquiry) -> Seen | None:
    """Return what the whole test shows about the failure of a subtest that ran alone, or None for any other failure."""
    _, track, suspect = inquiry
    failure = suspect.simplest.failure
    if not track.case.subtest:
        return None
    if track.is_subtest and result_without_holds(failure, track).has_failed:
        return Seen.PASSED  # If the subtest always fails inside its test too, that test's own schedules report it.
    if any(seen_in(reading, failure) is Seen.FAILED_ALIKE for reading in suspect.in_whole_test):
        return Seen.FAILED_ALIKE
    return Seen.PASSED if len(suspect.in_whole_test) >= WHOLE_TEST_SCHEDULES else Seen.NOT_RUN


def result_without_holds(failure: Failure, track: Track) -> ControlResult:
    """One schedule that passes decides. Otherwise the control needs all of its schedules."""
    seen = [seen_in(reading, failure) for reading in track.unheld]
    if Seen.PASSED in seen:
        return ControlResult(Seen.PASSED)
    if len(seen) < track.control_schedules:
        return NOT_YET_RUN
    return ControlResult(Seen.FAILED_ALIKE if set(seen) == {Seen.FAILED_ALIKE} else Seen.FAILED_OTHERWISE)


def _result_without_engine(failure: Failure, track: Track) -> ControlResult:
    """One native run that fails decides."""
    results = [_native_result(failure, native) for native in track.natives] or [NOT_YET_RUN]
    return next((result for result in results if result.has_failed), results[-1])


def _native_result(failure: Failure, native: Run | None) -> ControlResult:
    if native is None:
        return NOT_YET_RUN
    if native.met_limit:
        return ControlResult(Seen.NOT_RUN, Obstacle.ENGINE_LIMIT, limit=native.outcome.limit)
    stopped_after_s = native.limit_s if native.outcome.ending is Ending.TIMEOUT else 0
    seen = seen_in(native.reading, failure)
    is_named_as_passed = seen is Seen.PASSED and _has_passed(failure, native.reading)
    if is_named_as_passed and not failure.is_after_test:  # Another test may have hung or crashed afterwards.
        return ControlResult(Seen.PASSED)
    if any(_is_alike_natively(failure, other) for other in native.reading.failures):
        return ControlResult(Seen.FAILED_ALIKE, stopped_after_s=stopped_after_s)
    if stopped_after_s:
        return ControlResult(Seen.NOT_RUN, Obstacle.DID_NOT_END, stopped_after_s=stopped_after_s)
    return ControlResult(seen, Obstacle.NOT_REACHED if seen is Seen.NOT_RUN else None)


def _is_alike_natively(failure: Failure, native: Failure) -> bool:
    """Without the engine, a crash has no place."""
    if failure.symptom is Symptom.CRASH and native.symptom is Symptom.CRASH:
        return not native.location.line and native.test in (failure.test, "")
    return hangs.hangs_alike(failure, native)


def seen_in(reading: Reading, failure: Failure) -> Seen:
    """Return what another run shows about a failure."""
    for other in reading.failures:
        are_both_after_test = failure.is_after_test and other.is_after_test
        has_same_subject = other.test == failure.test or are_both_after_test
        if has_same_subject and other.identity.place == failure.identity.place:
            return Seen.FAILED_ALIKE
    failed_tests = {other.test for other in reading.failures}
    if _has_passed(failure, reading):
        return Seen.PASSED
    if failure.test in failed_tests:
        return Seen.FAILED_OTHERWISE
    # A failure without a name, such as a crash, may be that of any test.
    if failed_tests and "" in (failure.test, *failed_tests):
        return Seen.FAILED_OTHERWISE
    is_not_reached = bool(failure.test) and reading.passed is not None
    return Seen.NOT_RUN if is_not_reached else Seen.PASSED


def _has_passed(failure: Failure, reading: Reading) -> bool:
    """A program can fail after its test has passed. If that test ran alone, the failure has its name."""
    passed = reading.passed or frozenset()
    if failure.subtest in passed:
        return True
    return failure.test in passed and all(other.test != failure.test for other in reading.failures)
