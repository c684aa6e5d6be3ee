import shutil
import subprocess

import pytest
from msgspec.structs import replace
from tests.engine.short_races import build, command_of, first_failure, has_failed, line_of, schedules

from seatrial.engine.command import run
from seatrial.engine.explanation import Explanation
from seatrial.engine.schedules import Hold, Place, Planner, Schedule, Survey, Where

pytestmark = pytest.mark.full


@pytest.mark.parametrize("case", ["gap", "third_round", "inversion", "withdrawal"])
def test_a_race_that_needs_a_hold_is_found_and_its_holds_repeat_it(races, case):
    command = command_of(races, case)
    schedule, outcome = first_failure(command)
    assert not has_failed(run(command, Schedule(schedule.seed)))
    again = run(command, Schedule(schedule.seed, outcome.holds))
    assert (again.digest, again.holds, again.ending) == (outcome.digest, outcome.holds, outcome.ending)


def test_neither_a_survey_nor_a_hold_that_is_not_reached_changes_a_run(races):
    command = command_of(races, "third_round")
    for schedule, outcome in schedules(command, 12):
        late = tuple(replace(hold, visit=1000) for hold in schedule.holds)
        other = run(
            command, Schedule(schedule.seed, outcome.holds + late, Survey.NONE if schedule.survey.value else Survey.ALL)
        )
        assert (other.digest, other.holds) == (outcome.digest, outcome.holds)


def test_only_a_slow_hold_lets_a_timeout_expire(races):
    command = command_of(races, "deadline")
    planner = Planner(1)
    outcomes = [outcome for _, outcome in schedules(command, 60, planner)]
    assert sum(len(outcome.holds) for outcome in outcomes) > 30
    assert not any(map(has_failed, outcomes))
    delayed = (run(command, planner.next_delayed(15_000_000)) for _ in range(200))
    outcome = next(filter(has_failed, delayed))
    assert sum(hold.duration_ns for hold in outcome.holds) > 3_000_000


def test_a_thread_is_held_before_and_after_a_call(races):
    command = command_of(races, "ticker", limit_s=30)
    for where in (Where.BEFORE_CALL, Where.AFTER_CALL):
        hold = Hold(Place(where, "clock_nanosleep"), 1, 10 * 10**9, is_slow=True)
        outcome = run(command, Schedule(1, (hold,)))
        assert outcome.execution.call_visits["clock_nanosleep"] == 30 + 20
        line = line_of("the endless wait")
        assert Explanation(outcome).holds[0].text == f"{where} its call of clock_nanosleep at short_races.c:{line}"


def test_a_rebuilt_program_is_held_near_the_line_of_an_earlier_hold(races, tmp_path):
    _, outcome = first_failure(command_of(races, "gap"))
    held = next(
        held for held in Explanation(outcome).holds if held.frame and held.frame.line == str(line_of("the gap"))
    )
    for flags, is_buggy in ((["-fstack-protector-all"], True), (["-DFIXED"], False)):
        command, planner = command_of(build(tmp_path, *flags), "gap"), Planner(2)
        planner.learn(run(command, planner.next()))
        outcomes = [run(command, planner.near(held.frame, held.hold)) for _ in range(15)]
        assert {each.frame.function for outcome in outcomes for each in Explanation(outcome).holds} == {"add"}
        assert any(map(has_failed, outcomes)) == is_buggy
        assert planner.near(held.frame._replace(function="removed"), held.hold) is None


def test_a_hold_has_its_callers_up_to_the_test(races):
    _, outcome = first_failure(command_of(races, "gap"))
    held = next(held for held in Explanation(outcome).holds if held.frame and held.frame.function == "add")
    assert len(held.frames) > 1 and held.frames[0] == held.frame


GO_TESTS = """package one
import ("sync"; "testing")
func TestAlone(t *testing.T) { var lock sync.Mutex; t.Run("inner", func(*testing.T) { lock.Lock(); lock.Unlock() }) }
func TestBeside(t *testing.T) { done := make(chan bool); go func() { done <- true }(); <-done }
"""
RUST_TESTS = """
#[test] fn alone() { drop(std::sync::Mutex::new(()).lock()); }
#[test] fn beside() { std::thread::spawn(|| ()).join().unwrap(); }
"""


def is_concurrent(program, argument):
    planner = Planner(1)
    next(schedules(command_of(program, argument), 1, planner))
    return planner.is_concurrent


@pytest.mark.external
@pytest.mark.skipif(not shutil.which("rustc"), reason="Rust is not installed")
def test_a_rust_test_is_concurrent_only_if_it_starts_a_thread(engine, tmp_path):
    (tmp_path / "tests.rs").write_text(RUST_TESTS)
    subprocess.run(["rustc", "--test", "tests.rs"], cwd=tmp_path, check=True)
    assert [is_concurrent(tmp_path / "tests", name) for name in ("alone", "beside")] == [False, True]


@pytest.mark.external
@pytest.mark.skipif(not shutil.which("go"), reason="Go is not installed")
def test_a_go_test_is_concurrent_only_if_it_starts_a_goroutine(engine, tmp_path):
    (tmp_path / "go.mod").write_text("module one\n")
    (tmp_path / "one_test.go").write_text(GO_TESTS)
    subprocess.run(["go", "test", "-c", "-o", "tests"], cwd=tmp_path, check=True)
    assert [is_concurrent(tmp_path / "tests", f"-test.run={name}") for name in ("Alone", "Beside")] == [False, True]
