"""The order of the runs, on a simulated worker whose runs take given times."""

import math
import random
import threading
from collections import Counter
from typing import NamedTuple

import pytest

from seatrial.engine.command import Ending, Outcome
from seatrial.engine.schedules import DELAYS_NS, Hold, Place, Schedule, Where
from seatrial.stress.agenda import Agenda, FollowUp
from seatrial.stress.failures import Failure
from seatrial.stress.phases import SAVED_ROUNDS, omitted_phases, sufficient_time_limit_s
from seatrial.stress.reading import Reading
from seatrial.stress.result import Phase
from seatrial.stress.runs import Rules, Run, Runner
from seatrial.stress.settings import Settings
from seatrial.stress.suites.model import Case, Invocation
from seatrial.stress.tracks import ProgramTracks, Track

PLACE = Place(Where.BEFORE_CALL, "futex")
FOLLOW_UP_S = 4


class Source:
    """It holds a thread in every schedule after the first, if the test is concurrent."""

    def __init__(self, has_threads):
        self.has_threads = has_threads
        self.is_concurrent = False

    def learn(self, outcome):
        self.is_concurrent = self.has_threads

    def next(self):
        return Schedule(1, (Hold(PLACE, 1, 1000),) * self.is_concurrent)

    def next_delayed(self, longest_ns):
        return Schedule(1, (Hold(PLACE, 1, longest_ns, is_slow=True),)) if self.has_threads else None


class Step(NamedTuple):
    time_s: float
    name: str
    phase: Phase
    schedule: Schedule


class Simulation:
    """One program. `costs_s` has the time of a schedule of each test, and `sequential` names those without threads."""

    def __init__(self, costs_s, *, sequential=(), held_costs_s=None, failures_in=lambda drawn: (), **options):
        self.failures_in = failures_in
        self.held_costs_s = held_costs_s or {}
        self.settings = Settings(seed=1, jobs=1, **options)
        self.costs_s = costs_s | {"whole": max(costs_s.values())}
        self.tracks = {name: self.track(name, name not in sequential) for name in self.costs_s}
        *tests, whole = self.tracks.values()
        self.programs = [ProgramTracks(tests, whole)]
        self.steps = []
        self.now_s = 0
        self.work(Agenda(self.programs, self.settings))

    def track(self, name, has_threads):
        case = Case(name=name, invocation=Invocation(arguments=("true",), directory="/", environment={}))
        runner = Runner(case, Rules(), threading.Event(), limit_s=60)
        return Track(case, runner, Source(has_threads), main_phase=self.settings.main_phase, window=1)

    def work(self, agenda):
        while self.now_s < (ends_s := agenda.ends_s) and (task := agenda.next_task(self.now_s)):
            if isinstance(task, FollowUp):
                self.now_s += FOLLOW_UP_S
                agenda.end_controls(task, self.now_s)
                continue
            drawn, began_s = task.drawn, self.now_s
            name = drawn.track.case.name
            cost_s = self.held_costs_s.get(name, 0) * bool(drawn.schedule.holds) or self.costs_s[name]
            self.now_s = min(ends_s, began_s + min(cost_s, task.work_s_max))
            if self.now_s == ends_s:
                drawn.track.note_cut(drawn.phase, 0, ends_s - began_s)
            elif cost_s > task.work_s_max:
                agenda.put_off(task)
            else:
                self.steps.append(Step(began_s, drawn.track.case.name, drawn.phase, drawn.schedule))
                outcome = Outcome(ending=Ending.EXITED)
                reading = Reading(failures=self.failures_in(drawn))
                agenda.add_run(task, Run(schedule=drawn.schedule, outcome=outcome, reading=reading, wall_s=cost_s))

    def counts(self):
        return Counter(step.name for step in self.steps)

    def starts_of(self, phase):
        return [step.time_s for step in self.steps if step.phase is phase]


def test_a_test_that_costs_four_times_as_much_gets_half_as_many_schedules():
    counts = Simulation({"slow": 0.4, "quick": 0.1}, time_limit_s=60, slow=True).counts()
    assert math.isclose(counts["quick"] / counts["slow"], 2, rel_tol=0.05)


def test_a_test_that_never_ends_leaves_the_others_their_holds_and_lets_a_costly_one_finish():
    simulation = Simulation({"endless": 1e6, "costly": 3, "cheap": 0.1}, time_limit_s=60)
    assert simulation.tracks["cheap"].held > 60
    assert [simulation.tracks[name].schedules for name in ("endless", "costly")] == [0, 1]
    assert [name for name, track in simulation.tracks.items() if track.is_costly] == ["endless", "costly"]
    assert omitted_phases(simulation.programs, simulation.settings) == (Phase.DELAYS, Phase.TOGETHER)


def test_a_hold_that_makes_one_test_endless_leaves_the_others_their_holds():
    costs_s = {"stuck": 0.05} | {f"cheap{number}": 0.1 for number in range(50)}
    simulation = Simulation(costs_s, held_costs_s={"stuck": 1e6}, time_limit_s=60)
    assert [name for name in costs_s if not simulation.tracks[name].held] == ["stuck"]
    assert simulation.now_s == 60


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_a_suite_whose_first_schedules_barely_fit_with_full_surveys_gets_them_all(seed):
    rng, cheapest_s = random.Random(seed), 0.05
    survey_s = SAVED_ROUNDS * cheapest_s
    costs_s = [cheapest_s] * rng.choice([1, 5, 60])
    weights = [rng.uniform(1, 3) for _ in range(rng.choice([1, 2, 8, 40]))]
    left_s = 59.9 - sum(costs_s) - survey_s * (len(costs_s) + len(weights))
    costs_s += [left_s * weight / sum(weights) for weight in weights]
    rng.shuffle(costs_s)
    simulation = Simulation({f"test{number}": cost_s for number, cost_s in enumerate(costs_s)}, time_limit_s=60)
    assert all(track.schedules for track in simulation.programs[0].tracks)
    assert simulation.now_s <= 70


def test_the_printed_time_limit_gives_every_test_holds():
    costs_s = {"costly": 40} | {f"cheap{number}": 0.1 for number in range(100)}
    short = Simulation(costs_s, time_limit_s=30)
    limit_s = sufficient_time_limit_s(short.programs, short.settings, short.now_s)
    long = Simulation(costs_s, time_limit_s=limit_s)
    assert not short.tracks["costly"].schedules
    assert all(long.tracks[name].held for name in costs_s)
    assert sufficient_time_limit_s(long.programs, long.settings, long.now_s) == 0


def test_a_test_without_concurrency_comes_after_the_others_and_still_gets_seeds():
    simulation = Simulation({"plain": 0.01, "one": 0.4, "two": 0.4}, sequential={"plain"}, time_limit_s=20)
    assert [step.name for step in simulation.steps[:5]] == ["plain", "one", "two", "one", "two"]
    assert simulation.counts()["plain"] > 5
    assert simulation.tracks["plain"].wall_s < 0.1 * simulation.tracks["one"].wall_s


def test_the_order_has_half_of_the_time_and_then_the_delays_grow_and_then_the_tests_run_together():
    simulation = Simulation({"one": 0.1, "two": 0.1}, time_limit_s=60)
    delays, together = simulation.starts_of(Phase.DELAYS), simulation.starts_of(Phase.TOGETHER)
    assert 30 <= delays[0] < delays[-1] < together[0] < together[-1] < 54
    delays_ns = [step.schedule.delay_ns for step in simulation.steps if step.phase is Phase.DELAYS]
    assert delays_ns == sorted(delays_ns)
    assert set(delays_ns) == set(DELAYS_NS)
    assert omitted_phases(simulation.programs, simulation.settings) == ()


def test_the_order_has_half_of_the_time_that_the_follow_ups_leave():
    def failures_in(drawn):
        return (Failure(test=drawn.track.case.name, message="lost"),) * (drawn.number == 3)

    simulation = Simulation({f"test{number}": 0.1 for number in range(5)}, failures_in=failures_in, time_limit_s=60)
    assert simulation.starts_of(Phase.DELAYS)[0] == pytest.approx(40, abs=0.2)


def test_a_test_that_fails_beside_its_neighbours_gets_the_same_holds_alone():
    def failures_in(drawn):
        is_together = drawn.phase is Phase.TOGETHER and drawn.schedule.holds
        return (Failure(test="two", message="lost"),) if is_together else ()

    steps = Simulation({"one": 0.1, "two": 0.1}, failures_in=failures_in, time_limit_s=60).steps
    failed = next(number for number, step in enumerate(steps) if step.phase is Phase.TOGETHER)
    retry = steps[failed + 1]
    assert (retry.name, retry.phase, retry.schedule.holds) == ("two", Phase.ORDER, steps[failed].schedule.holds)


def test_later_phases_wait_until_every_concurrent_test_has_had_holds():
    simulation = Simulation({f"test{number}": 0.1 for number in range(200)}, time_limit_s=60)
    last_first_hold_s = max(step.time_s for step in simulation.steps[:400])
    assert 39 < last_first_hold_s < simulation.starts_of(Phase.DELAYS)[0]


def test_holds_come_first_only_if_the_time_cannot_suffice_for_all_first_schedules():
    def scheduled_and_held(tests):
        tracks = Simulation({f"test{number}": 0.1 for number in range(tests)}, time_limit_s=10).programs[0].tracks
        return sum(track.schedules > 0 for track in tracks), sum(track.held > 0 for track in tracks)

    assert scheduled_and_held(95)[0] == 95
    assert scheduled_and_held(200) == pytest.approx((50, 50), abs=1)


def test_with_runs_every_schedule_varies_the_order_and_the_program_runs_whole_after_the_holds():
    simulation = Simulation({"one": 0.1, "two": 0.1}, runs=2)
    assert [step.name for step in simulation.steps] == ["one", "two", "one", "two", "whole"]
    assert {step.phase for step in simulation.steps} == {Phase.ORDER}
