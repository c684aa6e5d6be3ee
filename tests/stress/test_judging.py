"""The judge, on given and on generated evidence. No program runs."""

import itertools
import subprocess
import sys
from dataclasses import replace

import pytest

from seatrial.stress.evidence import (
    NOT_YET_RUN,
    CaseEvidence,
    Cause,
    ControlResult,
    Doubt,
    FailureEvidence,
    Obstacle,
    ProgramEvidence,
    Seen,
)
from seatrial.stress.failures import Identity
from seatrial.stress.judging import Standing, judge, verdict_on
from seatrial.stress.present.reasons import End, describe_controls, describe_doubt
from seatrial.stress.result import State, Symptom

ALIKE, OTHERWISE, PASSED = (ControlResult(seen) for seen in (Seen.FAILED_ALIKE, Seen.FAILED_OTHERWISE, Seen.PASSED))
NOT_RUN = {obstacle: ControlResult(Seen.NOT_RUN, obstacle) for obstacle in Obstacle}
RESULTS = [ALIKE, OTHERWISE, PASSED, *NOT_RUN.values()]
RACE = FailureEvidence(identity=Identity("get", "a.go:9"), without_holds=PASSED)
CONSTANT = replace(RACE, without_holds=ALIKE, without_engine=ALIKE)
DELAYED = replace(RACE, needs_delay=True)
ONLY_ALONE = replace(CONSTANT, with_neighbours=PASSED)
DOUBTED = replace(CONSTANT, contacts=("db:5432",))


def judged(alone=(), whole=(), *, whole_schedules=1, whole_obstacles=(), **changes):
    """Judge a program with the test `get`, which has the given failures, and with a test that passes."""
    cases = (
        CaseEvidence(**{"name": "get", "schedules": 5, "failures": tuple(alone)} | changes),
        CaseEvidence(name="put", schedules=5),
    )
    together = CaseEvidence(name="whole", schedules=whole_schedules, failures=tuple(whole), obstacles=whole_obstacles)
    return judge(ProgramEvidence(cases, together))


def verdict(*arguments, **options):
    return verdict_on([judged(*arguments, **options)], ended_early=False)


def standings(program):
    return [one.standing for one in (*program.cases[0].failures, *program.whole_failures)]


def every_failure():
    circumstances = [{}, {"refused": ("io_uring",)}, {"contacts": ("db:5432",)}, {"denials": ("a rename",)}]
    needs = [{}, {"needs_delay": True}]
    controls = itertools.product([ALIKE, OTHERWISE, PASSED, NOT_YET_RUN], RESULTS, [None, *RESULTS])
    for (unheld, native, neighbours), circumstance, need in itertools.product(controls, circumstances, needs):
        controls = {"without_holds": unheld, "without_engine": native, "with_neighbours": neighbours}
        yield replace(RACE, **controls, **circumstance, **need)


@pytest.mark.slow
def test_invalid_needs_a_pass_under_the_engine_or_a_failure_of_the_plain_command():
    for failure in every_failure():
        plain_command = failure.with_neighbours or failure.without_engine
        is_the_tests_own = failure.without_holds == PASSED or plain_command.has_failed
        assert is_the_tests_own or verdict([failure]) != "INVALID", failure


@pytest.mark.slow
def test_a_failure_is_valid_only_if_it_passes_with_its_neighbours():
    for failure in every_failure():
        if verdict([failure]) == "VALID":
            assert failure.with_neighbours == PASSED and failure.without_holds != PASSED


@pytest.mark.slow
def test_a_failure_beside_neighbours_is_never_valid():
    for failure in every_failure():
        assert verdict(whole=[replace(failure, with_neighbours=None)]) != "VALID", failure


@pytest.mark.slow
def test_every_doubt_has_a_sentence_and_a_native_failure_is_claimed_only_if_it_was_seen():
    for failure in every_failure():
        if doubt := judged([failure]).cases[0].doubt:
            assert "{" not in describe_doubt(doubt, End.USUAL)
        if "also fails" in "".join(describe_controls(failure, ran_alone=True)):
            assert ALIKE in (failure.without_engine, failure.with_neighbours)


@pytest.mark.parametrize(
    ("failure", "expected"),
    [
        (RACE, Standing.COUNTS),
        (replace(RACE, contacts=("db:5432",), without_engine=PASSED, with_neighbours=PASSED), Standing.COUNTS),
        (replace(RACE, refused=("io_uring",)), Cause.REFUSED_CALL),
        (replace(CONSTANT, symptom=Symptom.RACE, without_engine=PASSED, denials=("a",)), Standing.COUNTS),
        (CONSTANT, Standing.COUNTS),
        (replace(CONSTANT, without_holds=NOT_YET_RUN, without_engine=OTHERWISE), Standing.COUNTS),
        (DOUBTED, Cause.OUTSIDE_SERVICE),
        (replace(CONSTANT, denials=("a rename",)), Cause.DENIED_BY_SANDBOX),
        (replace(CONSTANT, without_engine=PASSED), Cause.FAILS_ONLY_UNDER_ENGINE),
        (replace(CONSTANT, without_engine=PASSED, without_holds=NOT_YET_RUN), Cause.ENGINE_NOT_RULED_OUT),
        (replace(CONSTANT, without_engine=NOT_YET_RUN), Cause.ENGINE_NOT_RULED_OUT),
        (replace(CONSTANT, without_engine=NOT_RUN[Obstacle.DID_NOT_END]), Cause.NATIVE_RUN_DID_NOT_END),
        (replace(CONSTANT, without_engine=NOT_RUN[Obstacle.ENGINE_LIMIT]), Cause.NATIVE_RUN_MET_LIMIT),
        (replace(CONSTANT, with_neighbours=OTHERWISE), Standing.COUNTS),
        (replace(CONSTANT, with_neighbours=NOT_YET_RUN), Cause.NEIGHBOURS_NOT_TRIED),
        (replace(CONSTANT, with_neighbours=NOT_RUN[Obstacle.NOT_REACHED]), Cause.NEIGHBOURS_DID_NOT_REACH_IT),
        (ONLY_ALONE, Standing.ONLY_ALONE),
        (DELAYED, Standing.COUNTS),
        (replace(RACE, in_whole_test=Seen.FAILED_ALIKE), Standing.COUNTS),
        (replace(RACE, in_whole_test=Seen.PASSED), Standing.ONLY_ALONE),
        (replace(RACE, in_whole_test=Seen.NOT_RUN), Cause.WHOLE_TEST_NOT_TRIED),
        (replace(RACE, in_whole_test=Seen.FAILED_ALIKE, without_holds=NOT_YET_RUN), Cause.ENGINE_NOT_RULED_OUT),
    ],
)
def test_the_standing_of_a_failure_of_one_test(failure, expected):
    (one,) = judged([failure]).cases[0].failures
    assert (one.doubt.cause if one.standing is Standing.DOUBTED else one.standing) is expected


def test_a_subtest_that_needs_the_others_changes_nothing_about_its_test():
    dependent = replace(CONSTANT, in_whole_test=Seen.PASSED)
    assert (verdict([dependent], whole_schedules=0), verdict([dependent, DOUBTED])) == ("VALID", "UNKNOWN")


def test_of_two_failures_with_one_identity_the_one_that_needs_less_remains():
    assert standings(judged([DELAYED, RACE])) == [Standing.REPEATED, Standing.COUNTS]
    assert standings(judged([DOUBTED, DELAYED])) == [Standing.REPEATED, Standing.COUNTS]
    elsewhere = replace(RACE, identity=Identity("get", "a.go:12"))
    assert standings(judged([RACE, elsewhere])) == [Standing.COUNTS, Standing.COUNTS]


@pytest.mark.parametrize(
    ("alone", "whole", "expected"),
    [
        ([], RACE, Standing.COUNTS),
        ([], replace(RACE, without_engine=PASSED), Standing.COUNTS),
        ([], replace(CONSTANT, without_engine=OTHERWISE), Standing.COUNTS),
        ([], replace(CONSTANT, without_engine=PASSED), Standing.DOUBTED),
        ([], DOUBTED, Standing.COUNTS),
        ([replace(DOUBTED, identity=Identity("get", "other"))], DOUBTED, Standing.DOUBTED),
        ([ONLY_ALONE], RACE, Standing.COUNTS),
        ([RACE], CONSTANT, Standing.REPEATED),
        ([RACE], replace(CONSTANT, identity=Identity("", "a.go:9")), Standing.REPEATED),
        ([RACE], replace(CONSTANT, identity=Identity("put", "a.go:9")), Standing.COUNTS),
        ([RACE], replace(CONSTANT, identity=Identity("get", "b.go:1")), Standing.COUNTS),
        ([DELAYED], RACE, Standing.REPEATED),
        ([DOUBTED], RACE, Standing.COUNTS),
    ],
)
def test_the_standing_of_a_failure_of_a_whole_program(alone, whole, expected):
    assert standings(judged(alone, [whole]))[-1] is expected


def test_a_failure_of_the_whole_program_fails_its_test_or_else_the_program():
    assert [case.state for case in judged(whole=[CONSTANT]).cases] == [State.FAILED, State.PASSED]
    unnamed = [replace(CONSTANT, identity=Identity("", "leak"))]
    assert [case.state for case in judged(whole=unnamed).cases] == [State.PASSED, State.PASSED]
    assert verdict(whole=unnamed) == "INVALID"
    assert verdict(whole=[replace(unnamed[0], without_engine=PASSED)]) == "UNKNOWN"


def test_a_test_that_needs_its_neighbours_must_have_been_tested_with_them():
    limit = (Doubt(Cause.ENGINE_LIMIT),)
    assert judged([ONLY_ALONE]).cases[0].needs_neighbours
    assert verdict([ONLY_ALONE]) == verdict(whole_schedules=0) == verdict(whole_obstacles=limit) == "VALID"
    assert verdict([ONLY_ALONE], whole_schedules=0) == verdict([ONLY_ALONE], whole_obstacles=limit) == "UNKNOWN"
    assert verdict([ONLY_ALONE], [replace(CONSTANT, without_engine=PASSED)]) == "UNKNOWN"


def test_each_failure_of_a_whole_program_is_judged():
    other = replace(CONSTANT, identity=Identity("put", "a.go:20"))
    assert standings(judged([ONLY_ALONE], [RACE, other]))[1:] == [Standing.COUNTS, Standing.COUNTS]


def test_an_obstacle_is_named_before_the_lack_of_schedules_that_it_causes():
    assert judged(schedules=0, obstacles=(Doubt(Cause.CANNOT_START),)).cases[0].doubt.cause is Cause.CANNOT_START


def test_a_test_that_skips_itself_alone_is_judged_in_its_whole_program():
    skips = {"ran_no_test": True, "runs_with_neighbours": True}
    assert [judged(**changes).cases[0].state for changes in (skips, {"ran_no_test": True})] == ["passed", "skipped"]
    assert verdict(whole=[RACE], **skips) == "INVALID"


def test_a_case_that_was_not_tested_is_never_a_pass():
    assert (verdict(), verdict(lacks_holds=True)) == ("VALID", "UNKNOWN")
    assert verdict(schedules=0) == verdict(obstacles=(Doubt(Cause.CACHED_RESULT),)) == "UNKNOWN"
    assert verdict([RACE], obstacles=(Doubt(Cause.ENGINE_LIMIT),)) == "INVALID"
    assert verdict_on([judged()], ended_early=True) == "UNKNOWN"
    assert verdict_on([judged([RACE])], ended_early=True) == "INVALID"
    skipped = judge(ProgramEvidence((CaseEvidence(name="get", ran_no_test=True),)))
    assert skipped.cases[0].state is State.SKIPPED
    assert (verdict_on([skipped], ended_early=False), verdict_on([], ended_early=False)) == ("UNKNOWN", "UNKNOWN")
    assert verdict_on([skipped, judged()], ended_early=False) == "VALID"


@pytest.mark.slow
def test_the_judge_imports_nothing_that_runs_a_program():
    script = "import sys, seatrial.stress.judging; print(*sys.modules)"
    modules = subprocess.check_output([sys.executable, "-c", script], text=True, timeout=120).split()
    assert not [name for name in modules if name.startswith(("seatrial.engine", "seatrial.stress.follow_up"))]
