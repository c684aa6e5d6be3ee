"""The order of the runs, with outcomes that are given."""

import threading
from collections import Counter

from seatrial.engine.command import Ending, Outcome
from seatrial.engine.schedules import Planner
from seatrial.stress.agenda import Agenda
from seatrial.stress.reading import Reading
from seatrial.stress.runs import Rules, Run, Runner
from seatrial.stress.suites.model import Case, Invocation
from seatrial.stress.tracks import Track


def order_of(count, **runs):
    """Return the names of the tests that one worker runs. Each test always has the given ending and wall time."""
    invocation = Invocation(arguments=("true",), directory="/", environment={})
    cases = [Case(name=name, invocation=invocation, is_one_test=True) for name in runs]
    runner = Runner(cases[0], Rules(), threading.Event())
    tracks = [Track(case, runner, Planner(1), window=1, keeps_sample=False) for case in cases]
    agenda, names = Agenda(tracks, runs=None, fails_fast=False), []
    for _ in range(count):
        task = agenda.next_task(may_repeat=True)
        names.append(task.track.case.name)
        ending, wall_s = runs[names[-1]]
        outcome = Outcome(ending=ending)
        agenda.add_run(task, Run(schedule=task.schedule, outcome=outcome, reading=Reading(), wall_s=wall_s, limit_s=60))
    return names


def test_a_long_first_schedule_waits_until_the_other_tests_have_had_theirs():
    names = order_of(4, long=(Ending.TIMEOUT, 9), first=(Ending.EXITED, 1), second=(Ending.EXITED, 1))
    assert names == ["long", "first", "second", "long"]


def test_a_test_that_costs_four_times_as_much_gets_half_as_many_schedules():
    assert Counter(order_of(30, slow=(Ending.EXITED, 4), quick=(Ending.EXITED, 1))) == {"slow": 10, "quick": 20}
