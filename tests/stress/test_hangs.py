"""The rule for a hang, on a real program with a heartbeat, and with a hundredth of the usual number of calls."""

import threading

import pytest

from seatrial.engine.schedules import Schedule
from seatrial.stress import hangs
from seatrial.stress.failures import Identity
from seatrial.stress.hangs import Durations, run_first, run_in_time, timeout_of
from seatrial.stress.runs import Rules, Runner
from seatrial.stress.suites.model import Case, Invocation

pytestmark = pytest.mark.full

# It sleeps for its second argument in about half of the seeds, and otherwise for its third.
PROGRAM = """
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/random.h>
#include <unistd.h>
static void *beat(void *period) { for (;;) usleep(1000 * atoi(period)); }
int main(int count, char **arguments) {
    pthread_t thread;
    char coin;
    getrandom(&coin, 1, 0);
    printf("%d", coin & 1);
    fflush(stdout);
    pthread_create(&thread, NULL, beat, arguments[1]);
    sleep(atoi(arguments[coin & 1 ? 2 : 3]));
}
"""
FOR_EVER = 10**6
PASSED = Durations(longest_s=1, has_passed=True)


@pytest.fixture
def runner(project, monkeypatch):
    monkeypatch.setattr(hangs, "HANG_CALLS", 3000)
    project.compile(PROGRAM)

    def runner(*, beat_ms, long_s, usual_s=1, timeout_s=None):
        arguments = ("./test", *map(str, (beat_ms, long_s, usual_s)))
        invocation = Invocation(arguments=arguments, directory=str(project.root), environment={})
        case = Case(name="test", invocation=invocation, is_one_test=True)
        rules = Rules(timeout_s=timeout_s)
        return Runner(case, rules, threading.Event(), limit_s=timeout_of(case, rules))

    return runner


@pytest.fixture
def long(runner):
    """A schedule with the long sleep, whose next seed has the usual one."""
    quick = runner(beat_ms=1000, long_s=0, usual_s=0)
    return next(
        Schedule(seed)
        for seed in range(100)
        if [quick.run(Schedule(each)).outcome.output for each in (seed, seed + 1)] == [b"1", b"0"]
    )


def test_a_busy_hang_ends_long_before_the_timeout(runner, long):
    hanging = runner(beat_ms=10, long_s=FOR_EVER)
    for run in (run_in_time(hanging, long, PASSED), run_first(hanging, long)):
        assert [failure.symptom for failure in run.reading.failures] == ["timeout"]
        assert 70 <= run.virtual_s < 100
    assert run_in_time(hanging, long, Durations().after(run)).limit_s == 4


@pytest.mark.parametrize(
    "settings",
    [
        {"beat_ms": 1000, "long_s": 500},
        {"beat_ms": 10, "long_s": 65},
        {"beat_ms": 20, "long_s": 120, "timeout_s": 200},
    ],
    ids=["idle", "within-the-margin", "declared"],
)
def test_a_rare_long_schedule_passes(runner, long, settings):
    assert not run_in_time(runner(**settings), long, PASSED).reading.failures
    assert not run_first(runner(**settings), long).reading.failures


def test_a_test_that_is_always_long_and_busy_passes(runner, long):
    run = run_first(runner(beat_ms=10, long_s=100, usual_s=100), long)
    assert (run.reading.failures, round(run.virtual_s)) == ((), 100)


def test_a_hang_that_needed_a_delay_does_not_cut_a_long_schedule_without_one(runner, long):
    known = Durations(longest_s=1, has_passed=True, known_hangs=frozenset({(Identity("test", "timeout"), True)}))
    assert not run_in_time(runner(beat_ms=1000, long_s=20), long, known).reading.failures
