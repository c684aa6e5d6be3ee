"""Decides which failures count, the state of each case, and the verdict. It is a pure function of the evidence.

Invariant: a failure that the engine or the sandbox may have caused is UNKNOWN, and so is a case that was not tested.
Invariant: a failure is VALID only if Seatrial has caused it by running a test or a subtest alone.
Invariant: the failure of a subtest that ran alone counts only if it has also occurred inside the whole test.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Final

from seatrial.stress.evidence import (
    HOLD_ATTEMPTS,
    CaseEvidence,
    Cause,
    ControlResult,
    Doubt,
    FailureEvidence,
    Obstacle,
    ProgramEvidence,
    Seen,
)
from seatrial.stress.result import State, Symptom, Validity

NATIVE_OBSTACLES: Final = {
    Obstacle.NO_TIME: Cause.ENGINE_NOT_RULED_OUT,
    Obstacle.ENGINE_LIMIT: Cause.NATIVE_RUN_MET_LIMIT,
    Obstacle.DID_NOT_END: Cause.NATIVE_RUN_DID_NOT_END,
    Obstacle.NOT_REACHED: Cause.NATIVE_RUN_DID_NOT_REACH_IT,
}
NEIGHBOURS_OBSTACLES: Final = {
    Obstacle.NO_TIME: Cause.NEIGHBOURS_NOT_TRIED,
    Obstacle.ENGINE_LIMIT: Cause.NATIVE_RUN_MET_LIMIT,
    Obstacle.DID_NOT_END: Cause.NEIGHBOURS_DID_NOT_END,
    Obstacle.NOT_REACHED: Cause.NEIGHBOURS_DID_NOT_REACH_IT,
}


class Standing(Enum):
    """The meaning of a failure for the verdict."""

    COUNTS = auto()
    DOUBTED = auto()
    ONLY_ALONE = auto()  # The test needs its neighbours, so running it alone has caused the failure.
    REPEATED = auto()  # Another failure has its identity, and needs less.

    @property
    def is_reported(self) -> bool:
        return self in (Standing.COUNTS, Standing.DOUBTED)


@dataclass(frozen=True, slots=True)
class JudgedFailure:
    evidence: FailureEvidence
    standing: Standing
    doubt: Doubt | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class JudgedCase:
    """The state of a case.

    Attributes:
        doubt: The first reason why it may not have been tested fully, and `doubted` the failure that this concerns.
        failures: One for each failure of its evidence, in the same order.
    """

    state: State
    doubt: Doubt | None = None
    doubted: FailureEvidence | None = None
    failures: tuple[JudgedFailure, ...] = ()
    needs_neighbours: bool = False
    always_fails: bool = False


@dataclass(frozen=True, slots=True)
class JudgedProgram:
    """The cases of a program, and the failures of its whole runs, each in the order of the evidence."""

    cases: tuple[JudgedCase, ...]
    whole_failures: tuple[JudgedFailure, ...] = ()


def judge(program: ProgramEvidence) -> JudgedProgram:
    alone = {case.name: _without_repeats(list(map(_judge_failure, case.failures))) for case in program.cases}
    together = _judge_whole(program, alone)
    cases = (_judge_case(case, alone[case.name], program.whole, together) for case in program.cases)
    return JudgedProgram(tuple(cases), together)


def verdict_on(programs: Iterable[JudgedProgram], *, ended_early: bool) -> Validity:
    states, has_passed = set(), False
    for program in programs:
        states |= {case.state for case in program.cases}
        has_passed |= any(case.state is State.ACCEPTED and not case.always_fails for case in program.cases)
        if _has(program.whole_failures, Standing.COUNTS):
            states.add(State.FAILED)
        if _has(program.whole_failures, Standing.DOUBTED):
            states.add(State.UNKNOWN)
    return verdict_of(states, has_passed=has_passed or State.PASSED in states, ended_early=ended_early)


def verdict_of(states: Collection[State], *, has_passed: bool, ended_early: bool) -> Validity:
    """Return the verdict on cases in these states. `has_passed` says whether any test has passed a schedule."""
    if State.FAILED in states:
        return "INVALID"
    if ended_early or State.UNKNOWN in states or not has_passed:
        return "UNKNOWN"
    return "VALID"


def _judge_failure(failure: FailureEvidence) -> JudgedFailure:
    if failure.in_whole_test is Seen.PASSED:
        return JudgedFailure(failure, Standing.ONLY_ALONE)
    if failure.in_whole_test is Seen.NOT_RUN:
        return JudgedFailure(failure, Standing.DOUBTED, Doubt(Cause.WHOLE_TEST_NOT_TRIED))
    if doubt := _doubt_about(failure):
        return JudgedFailure(failure, Standing.DOUBTED, doubt)
    passes_with_neighbours = failure.with_neighbours is not None and failure.with_neighbours.seen is Seen.PASSED
    if passes_with_neighbours and needs_native_run(failure):
        return JudgedFailure(failure, Standing.ONLY_ALONE)
    return JudgedFailure(failure, Standing.COUNTS)


def needs_native_run(failure: FailureEvidence) -> bool:
    """Return whether only a native run can show that the engine has not caused a failure.

    No departure from Linux explains the report of a race detector. A native run has the same sandbox, so it cannot show
    whether that is the cause.
    """
    if failure.symptom is Symptom.RACE or failure.without_holds.seen is Seen.PASSED:
        return False
    return _doubt_about_sandbox(failure) is None


def _doubt_about(failure: FailureEvidence) -> Doubt | None:
    """Return why our own set-up may have caused a failure."""
    if needs_native_run(failure):
        return _doubt_about_native_runs(failure)
    if failure.symptom is Symptom.RACE:
        return None
    if failure.without_holds.seen is Seen.PASSED:
        return Doubt(Cause.REFUSED_CALL, failure.refused) if failure.refused else None
    return _doubt_about_sandbox(failure)


def _doubt_about_sandbox(failure: FailureEvidence) -> Doubt | None:
    if failure.contacts:
        return Doubt(Cause.OUTSIDE_SERVICE, failure.contacts)
    if failure.denials:
        return Doubt(Cause.DENIED_BY_SANDBOX, failure.denials)
    return None


def _doubt_about_native_runs(failure: FailureEvidence) -> Doubt | None:
    if failure.without_engine.has_failed:
        return _doubt_from(failure.with_neighbours, NEIGHBOURS_OBSTACLES)
    if not failure.without_holds.has_failed:  # A further schedule without holds might have passed.
        return Doubt(Cause.ENGINE_NOT_RULED_OUT)
    if failure.without_engine.seen is Seen.PASSED:
        return Doubt(Cause.FAILS_ONLY_UNDER_ENGINE, failure.lacking)
    return _doubt_from(failure.without_engine, NATIVE_OBSTACLES)


def _doubt_from(control: ControlResult | None, causes: dict[Obstacle, Cause]) -> Doubt | None:
    if control is None or control.obstacle is None:
        return None
    return Doubt(causes[control.obstacle], (control.limit,), (control.stopped_after_s,))


def _without_repeats(judged: Sequence[JudgedFailure]) -> tuple[JudgedFailure, ...]:
    """Keep one failure of each identity: one that counts if there is any, and otherwise one without a delay."""
    ranked = sorted(
        judged,
        key=lambda one: (one.standing is not Standing.COUNTS, _is_of_dependent_subtest(one), one.evidence.needs_delay),
    )
    kept = {one.evidence.identity: one for one in reversed(ranked)}
    return tuple(one if kept[one.evidence.identity] is one else _repeated(one) for one in judged)


def _is_of_dependent_subtest(failure: JudgedFailure) -> bool:
    return failure.evidence.in_whole_test is Seen.PASSED


def _repeated(failure: JudgedFailure) -> JudgedFailure:
    return JudgedFailure(failure.evidence, Standing.REPEATED)


def _judge_whole(program: ProgramEvidence, alone: dict[str, tuple[JudgedFailure, ...]]) -> tuple[JudgedFailure, ...]:
    """Judge the failures of the schedules in which a program's tests ran together."""
    dependent = {case.name for case in program.cases if _needs_neighbours(case, alone[case.name])}
    judged = []
    for failure in program.whole.failures if program.whole else ():
        test = failure.identity.test
        if test in dependent:
            judged.append(_judge_failure(failure))
            continue
        # A failure that names no test, such as that of a leak check, may be that of any test.
        known = alone.get(test, ()) if test else [one for failures in alone.values() for one in failures]
        alike = [
            one for one in known if one.evidence.identity.place == failure.identity.place and one.standing.is_reported
        ]
        beside_neighbours = _judge_beside_neighbours(failure, fails_alone=any(one.doubt for one in known))
        is_news = beside_neighbours.standing is Standing.COUNTS and not _has(alike, Standing.COUNTS)
        judged.append(_repeated(beside_neighbours) if alike and not is_news else beside_neighbours)
    return _without_repeats(judged)


def _judge_beside_neighbours(failure: FailureEvidence, *, fails_alone: bool) -> JudgedFailure:
    """If the test passes alone in the same sandbox, the contacts and denials are those of other tests."""
    failure_itself = failure if fails_alone else replace(failure, contacts=(), denials=())
    return replace(_judge_failure(failure_itself), evidence=failure)


def _judge_case(
    case: CaseEvidence,
    alone: tuple[JudgedFailure, ...],
    whole: CaseEvidence | None,
    of_whole: Sequence[JudgedFailure],
) -> JudgedCase:
    together = [one for one in of_whole if one.evidence.identity.test == case.name]
    needs_neighbours = _needs_neighbours(case, alone)
    doubts: list[tuple[Doubt, FailureEvidence | None]] = [(doubt, None) for doubt in case.obstacles]
    doubts += [(one.doubt, one.evidence) for one in (*alone, *together) if one.doubt]
    if needs_neighbours and whole:
        doubts += [(doubt, None) for doubt in whole.obstacles]
        if not whole.schedules:
            doubts.append((Doubt(Cause.NO_SCHEDULE_WITH_NEIGHBOURS), None))
    if not case.schedules and not case.ran_no_test:
        doubts.append((Doubt(Cause.NO_SCHEDULE), None))
    has_failed = _has([*alone, *together], Standing.COUNTS)
    stressed = whole if needs_neighbours and whole else case
    if stressed.lacks_holds and not stressed.ran_no_test and not has_failed and not case.always_fails:
        doubts.append((Doubt(Cause.CANNOT_BE_HELD if stressed.schedules >= HOLD_ATTEMPTS else Cause.NO_HOLD), None))
    if has_failed:
        state = State.FAILED
    elif doubts:
        state = State.UNKNOWN
    elif case.has_accepted_failure:
        state = State.ACCEPTED
    else:
        state = State.SKIPPED if case.ran_no_test and not needs_neighbours else State.PASSED
    doubt, doubted = doubts[0] if doubts else (None, None)
    return JudgedCase(
        state=state,
        doubt=doubt,
        doubted=doubted,
        failures=alone,
        needs_neighbours=needs_neighbours,
        always_fails=case.always_fails,
    )


def _needs_neighbours(case: CaseEvidence, alone: Iterable[JudgedFailure]) -> bool:
    return case.runs_with_neighbours or _has(
        (one for one in alone if not _is_of_dependent_subtest(one)), Standing.ONLY_ALONE
    )


def _has(failures: Iterable[JudgedFailure], standing: Standing) -> bool:
    return any(failure.standing is standing for failure in failures)
