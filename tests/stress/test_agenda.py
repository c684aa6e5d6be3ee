"""The order of the runs, on a simulated worker whose runs take given times."""

import math
import threading
from collections import Counter
from typing import NamedTuple

import pytest

from seatrial.engine.command import Ending, Outcome
from seatrial.engine.schedules import Hold, Place, Schedule, Where
from seatrial.stress.agenda import Agenda
from seatrial.stress.present.reasons import End
from seatrial.stress.present.results import result_of
from seatrial.stress.reading import Reading
from seatrial.stress.result import Phase
from seatrial.stress.runs import DEADLINE_WORK_S, Rules, Run, Runner
from seatrial.stress.settings import Settings
from seatrial.stress.suites.model import Case, Invocation, Suite
from seatrial.stress.tracks import ProgramTracks, Track

PLACE = Place(Where.BEFORE_CALL, "futex")
MAX_DELAY_NS = 100_000_000
DEFAULT = {"usual_s": 60, "max_delay_ns": MAX_DELAY_NS}


class Source:
    """It holds a thread in every schedule after the first, if the test is concurrent and can be held."""

    def __init__(self, has_threads, can_be_held):
        self.has_threads = has_threads
        self.can_be_held = can_be_held
        self.is_concurrent = False

    def learn(self, outcome):
        self.is_concurrent = self.has_threads

    def next(self):
        return Schedule(1, (Hold(PLACE, 1, 1000),) * (self.is_concurrent and self.can_be_held))

    def next_delayed(self, longest_ns):
        holds = (Hold(PLACE, 1, longest_ns, is_slow=True), Hold(PLACE, 2, longest_ns // 3, is_slow=True))
        return Schedule(1, holds) if self.has_threads and self.can_be_held else None


class Step(NamedTuple):
    time_s: float
    name: str
    phase: Phase
    schedule: Schedule


class Simulation:
    """One program. `costs_s` has the time of a schedule of each test, and `sequential` names those without threads."""

    def __init__(self, costs_s, *, sequential=(), unholdable=(), held_costs_s=None, subtests=None, **options):
        self.held_costs_s = held_costs_s or {}
        self.subtests = subtests or {}
        self.settings = Settings(seed=1, jobs=1, **options)
        self.costs_s = costs_s | {"whole": max(costs_s.values())}
        self.tracks = {name: self.track(name, name not in sequential, name not in unholdable) for name in self.costs_s}
        *tests, whole = self.tracks.values()
        programs = [ProgramTracks(tests, whole)]
        self.costs_s |= self.subtests
        self.steps = []
        self.now_s = 0
        self.work(Agenda(programs, self.settings))
        self.result = result_of(programs, Suite(), self.settings, End.USUAL, "", self.now_s)

    def track(self, name, has_threads=True, can_be_held=True, test=None):
        invocation = Invocation(arguments=("true",), directory="/", environment={})
        case = Case(name=name, invocation=invocation, subtest=name if test else "")
        runner = Runner(case, Rules(), threading.Event(), limit_s=60)
        options = {"main_phase": self.settings.main_phase, "max_delay_ns": self.settings.max_delay_ns}
        return Track(case, runner, Source(has_threads, can_be_held), window=1, test=test, **options)

    def work(self, agenda):
        ends_s = self.settings.time_limit_s
        while self.now_s < ends_s and (task := agenda.next_task(self.now_s)):
            drawn, began_s = task.drawn, self.now_s
            name = drawn.track.case.name
            cost_s = self.held_costs_s.get(name, 0) * bool(drawn.schedule.holds) or self.costs_s[name]
            self.now_s = min(ends_s, began_s + min(cost_s, task.work_s_max))
            if self.now_s == ends_s:
                drawn.track.note_cut(drawn.phase, 0, ends_s - began_s)
            elif cost_s > task.work_s_max:
                agenda.put_off(task)
            else:
                self.steps.append(Step(began_s, name, drawn.phase, drawn.schedule))
                outcome, reading = Outcome(ending=Ending.EXITED), Reading(passes=(name,))
                agenda.add_run(task, Run(schedule=drawn.schedule, outcome=outcome, reading=reading, wall_s=cost_s))
                if name == "large" and drawn.number == 0:
                    drawn.track.subtests += [self.track(name, test=drawn.track) for name in self.subtests]
                    agenda.add_subtests(drawn.track.subtests)

    def counts(self):
        return Counter(step.name for step in self.steps)

    def reasons(self):
        return {case.name: case.reason for case in self.result.cases if case.reason}


def cheap(count, cost_s=0.1):
    return {f"cheap{number}": cost_s for number in range(count)}


def test_a_test_that_costs_four_times_as_much_gets_half_as_many_schedules():
    counts = Simulation({"slow": 0.4, "quick": 0.1}, **DEFAULT).counts()
    assert math.isclose(counts["quick"] / counts["slow"], 2, rel_tol=0.05)


def test_the_default_takes_its_minute():
    simulation = Simulation({"costly": 3} | cheap(3, 0.4), **DEFAULT)
    assert (simulation.result.validity, round(simulation.now_s)) == ("VALID", 60)


def test_the_default_goes_on_for_the_first_round_and_a_time_limit_does_not():
    costs_s = {"costly": 100} | cheap(10)
    default, limited = Simulation(costs_s, **DEFAULT), Simulation(costs_s, time_limit_s=60)
    assert (default.result.validity, default.counts()["costly"], default.counts()["cheap0"]) == ("VALID", 2, 8)
    assert 200 < default.now_s < 210
    assert (limited.result.validity, limited.now_s, list(limited.reasons())) == ("UNKNOWN", 60, ["costly"])


def test_a_time_limit_that_suffices_for_the_first_round_is_spent_on_it_first():
    assert Simulation({"costly": 20} | cheap(80), time_limit_s=60).result.validity == "VALID"


def test_a_concurrent_test_without_a_hold_is_unknown_and_a_sequential_one_is_not():
    costs_s = {"costly": 40, "cheap": 0.1}
    assert "before any of its threads was paused" in Simulation(costs_s, time_limit_s=60).reasons()["costly"]
    assert Simulation(costs_s, sequential={"costly"}, time_limit_s=60).result.validity == "VALID"
    assert "no thread could be held" in Simulation(cheap(2), unholdable={"cheap0"}, runs=1).reasons()["cheap0"]


def test_a_test_that_never_ends_is_unknown_at_the_deadline():
    simulation = Simulation({"endless": 1e6, "cheap": 0.1}, **DEFAULT)
    assert "had not ended after 5 min" in simulation.reasons().pop("endless")
    assert simulation.now_s < DEADLINE_WORK_S + 5


def test_under_a_time_limit_a_test_that_never_ends_lets_a_costly_one_finish():
    simulation = Simulation({"endless": 1e6, "costly": 3, "cheap": 0.1}, sequential={"costly"}, time_limit_s=60)
    assert list(simulation.reasons()) == ["endless"]


def test_a_hold_that_makes_one_test_endless_leaves_the_others_their_holds():
    simulation = Simulation({"stuck": 0.05} | cheap(50), held_costs_s={"stuck": 1e6}, time_limit_s=60)
    assert list(simulation.reasons()) == ["stuck"]


def test_cheap_concurrent_tests_get_eight_schedules_before_any_delay_or_further_costly_work():
    steps = Simulation({"costly": 1, "plain": 0.1} | cheap(20), sequential={"plain"}, time_limit_s=30, **DEFAULT).steps
    eighth = max([step for step in steps if step.name == name][7].time_s for name in cheap(20))
    before = Counter(step.name for step in steps if step.time_s <= eighth)
    assert (before["costly"], before["plain"], before["whole"], before["cheap0"]) == (2, 1, 0, 8)
    assert min(step.time_s for step in steps if step.phase is Phase.DELAYS) > eighth


def test_one_test_reaches_the_longest_delay_at_once_and_never_exceeds_it():
    def totals_ms(**options):
        steps = Simulation({"one": 0.1}, runs=40, **options).steps
        return [round(sum(hold.duration_ns for hold in step.schedule.holds if hold.is_slow) / 1e6) for step in steps]

    totals = totals_ms(max_delay_ns=MAX_DELAY_NS)
    assert (totals.index(100), max(totals), totals.count(0) > 26) == (9, 100, True)  # The program runs whole once.
    assert {1, 4, 15, 50} <= set(totals)
    assert set(totals_ms()) == {0}


def test_the_result_has_the_least_number_of_schedules_and_the_time_for_eight():
    short = Simulation(cheap(100), time_limit_s=30).result
    ample = Simulation(cheap(100), runs=8)
    assert (short.least_schedules, ample.result.least_schedules, ample.result.sufficient_time_limit_s) == (2, 8, 0)
    assert short.sufficient_time_limit_s == pytest.approx(ample.now_s, abs=2)


@pytest.mark.parametrize(("subtest_s", "started"), [(1, 100), (50, 4)], ids=["shared", "with-costly-set-up"])
def test_the_subtests_of_a_costly_test_get_turns_in_a_bounded_time(subtest_s, started):
    simulation = Simulation({"large": 100}, subtests=cheap(100, subtest_s), **DEFAULT)
    assert (simulation.result.validity, simulation.result.cases[0].subtests) == ("VALID", started)


def test_with_runs_the_program_runs_whole_once_and_otherwise_takes_turns():
    assert [step.name for step in Simulation(cheap(2), runs=2).steps] == [*cheap(2), *cheap(2), "whole"]
    assert Simulation(cheap(2, 0.4), **DEFAULT).counts()["whole"] > 40
