"""Holds and delays in programs that spin, poll, compute or use loopback."""

import subprocess
from pathlib import Path

import pytest
from tests.engine.short_races import first_failure, has_failed, schedules

from seatrial.engine.blocks.sources import Sources
from seatrial.engine.command import Command, Ending, run
from seatrial.engine.explanation import Explanation
from seatrial.engine.schedules import LOOPBACK, Hold, Place, Planner, Ranking, Schedule, Survey, Where
from seatrial.engine.stored import Stored

pytestmark = pytest.mark.full
SOURCE = Path(__file__).with_name("programs") / "waiters.c"
MS = 1_000_000


@pytest.fixture(scope="module")
def case(engine, tmp_path_factory):
    directory = tmp_path_factory.mktemp("waiters")
    subprocess.run(["cc", "-g", "-pthread", "-o", directory / "waiters", SOURCE], check=True)
    usual = {"directory": str(directory), "environment": {}, "date_ns": 10**18}
    return lambda *arguments, **changes: Command.here(["./waiters", *arguments], **usual | changes)


def holds_at(command, comment):
    """Return a hold at each block of the line with a comment."""
    line = next(number for number, text in enumerate(SOURCE.read_text().splitlines(), 1) if f"/* {comment} */" in text)
    survey = run(command, Schedule(1, survey=Survey.ALL))
    blocks = [each.block for each in survey.execution.block_visits]
    locations = Sources(Path(command.program())).locate_offsets(block.offset for block in blocks)
    return tuple(Hold(Place(Where.BLOCK, *block), 1, MS) for block in blocks if locations[block.offset].line == line)


@pytest.mark.parametrize("name", ["spin", "back_off"])
def test_a_spinning_thread_sees_the_state_that_a_hold_exposes(case, name):
    schedule, outcome = first_failure(case(name), count=30)
    assert run(case(name), Schedule(schedule.seed, outcome.holds)).digest == outcome.digest
    assert not any(has_failed(outcome) for _, outcome in schedules(case(name, "sound"), 4))


@pytest.mark.parametrize("name", ["count", "count_pauses"])
def test_a_thread_that_counts_its_rounds_waits_repeatably(case, name, tmp_path):
    assert run(case(name, "sound"), Schedule(1)).status == 0
    outcome = run(case(name), Schedule(1, holds_at(case(name), "the late store")))
    assert outcome.status == 1 and outcome.spin_places
    stored = Stored.create(tmp_path, case(name), Schedule(1, outcome.holds))
    assert Stored.open(tmp_path).replay().output == stored.outcome.output == outcome.output


def test_a_worker_that_is_busy_until_it_is_stopped_lets_time_pass(case):
    outcome = run(case("busy_worker"), Schedule(1))
    assert (outcome.ending, outcome.status) == (Ending.EXITED, 0)


def test_a_hold_that_makes_a_thread_poll_is_released_and_is_not_drawn_again(case):
    command, planner = case("long_rounds", "sound"), Planner(1)
    holds = holds_at(command, "the second step")[:1]
    outcome = run(command, Schedule(1, holds, Survey.ALL))
    assert (outcome.ending, outcome.status, outcome.holds, outcome.released) == (Ending.EXITED, 0, (), holds)
    assert outcome.digest == run(command, Schedule(1)).digest
    planner.learn(outcome)
    drawn = {hold.place for _ in range(200) for hold in planner.next().holds}
    assert drawn and holds[0].place not in drawn


def test_a_ranked_hold_that_makes_a_thread_poll_ends_the_ranking(case):
    command, planner = case("long_rounds", "sound"), Planner(1)
    outcomes = (run(command, Schedule(1, ranking=Ranking(seed, period=1))) for seed in range(50))
    outcome = next(outcome for outcome in outcomes if outcome.released)
    assert outcome.status == 0 and outcome.holds
    assert outcome.digest == run(command, Schedule(1, outcome.holds)).digest
    planner.next()
    planner.learn(outcome)
    assert not any(planner.next().is_ranked for _ in range(12))


def test_polling_that_continues_without_the_hold_ends_the_run(case):
    hold = Hold(Place(Where.BEFORE_CALL, "futex"), 1, MS)
    outcome = run(case("long_rounds", spin_s=1), Schedule(1, (hold,)))
    assert outcome.ending is Ending.LIMIT and "has computed for 1 s" in outcome.limit


def test_a_long_computation_during_a_hold_keeps_the_hold_and_lets_no_timeout_expire(case):
    hold = Hold(Place(Where.BEFORE_CALL, "getpgid"), 1, MS)
    outcome = run(case("compute", spin_s=60), Schedule(1, (hold,)))
    assert (outcome.status, outcome.holds, outcome.released, outcome.spin_places) == (0, (hold,), (), ())


def test_a_computation_is_not_put_to_sleep_for_long_beside_a_thread_that_polls(case):
    outcome = run(case("compute_and_poll", spin_s=60), Schedule(1), work_s_max=30)
    assert (outcome.ending, outcome.status, outcome.spin_places) == (Ending.EXITED, 0, ())


@pytest.mark.parametrize("name", ["lock_first", "unlock_first"])
def test_a_thread_that_takes_a_lock_in_each_round_of_its_spin_does_not_keep_it(case, name):
    outcome = run(case(name, limit_s=1), Schedule(1))
    assert (outcome.ending, outcome.status) == (Ending.EXITED, 0)
    assert run(case(name, limit_s=1), Schedule(1)).digest == outcome.digest


@pytest.mark.parametrize("protocol", ["udp", "tcp"])
def test_data_on_loopback_is_late_only_with_a_delay_and_keeps_its_order(case, protocol):
    command, planner = case(protocol), Planner(1)
    assert not any(has_failed(outcome) for _, outcome in schedules(command, 3, planner))
    assert not planner.has_places and not planner.is_concurrent
    schedule = planner.next_delayed(80 * MS)
    assert 10 * MS <= schedule.delay_ns <= 80 * MS
    outcome = run(command, schedule)
    assert outcome.status == 1 and Explanation(outcome).holds[0].text == "in the delivery of data on loopback"
    assert run(case(protocol, "sound"), schedule).status == 0
    assert run(command, Schedule(1, (Hold(LOOPBACK, 1, 2 * MS, is_slow=True),))).status == 0
    assert run(command, Schedule(1, (Hold(LOOPBACK, 1, 80 * MS),))).holds == ()


def test_late_delivery_replays_and_the_stored_program_takes_other_schedules(case, tmp_path):
    stored = Stored.create(tmp_path, case("udp"), Schedule(1, (Hold(LOOPBACK, 1, 80 * MS, is_slow=True),)))
    outcome = stored.replay()
    assert stored.is_exact(outcome) and outcome.status == 1
    assert stored.run(Schedule(2)).status == 0


@pytest.mark.parametrize("name", ["calls", "compute"])
def test_a_run_ends_when_its_work_is_used_up(case, name):
    outcome = run(case(name, spin_s=600), Schedule(1), work_s_max=0.05)
    assert outcome.ending is Ending.COSTLY and outcome.work_s > 0.05


def test_a_bound_that_is_not_reached_changes_nothing(case):
    assert run(case("udp"), Schedule(1), work_s_max=10).digest == run(case("udp"), Schedule(1)).digest


def test_a_program_with_one_thread_is_surveyed_once(case):
    planner = Planner(1)
    surveys = [schedule.survey for schedule, _ in schedules(case("nothing"), 10, planner)]
    assert planner.next_delayed(MS) is None
    assert surveys == [Survey.LOCKS, *[Survey.NONE] * 9]
