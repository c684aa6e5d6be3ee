import shutil
import signal

import pytest
from tests.engine.short_races import command_of, first_failure, line_of

from seatrial.engine.command import Command, Ending, run
from seatrial.engine.explanation import Explanation
from seatrial.engine.schedules import Schedule

pytestmark = pytest.mark.full


def test_a_deadlock_shows_where_each_thread_waits(races):
    _, outcome = first_failure(command_of(races, "inversion"))
    assert outcome.ending is Ending.DEADLOCK
    at_locks, joining = Explanation(outcome).stuck
    assert at_locks.text == f"2 threads wait for a lock in inversion (short_races.c:{line_of('the inner lock')})"
    assert joining.frames[0].function == "main"


def test_a_timeout_shows_the_threads_too(races):
    outcome = run(command_of(races, "ticker", limit_s=30), Schedule(1))
    assert (outcome.ending, outcome.elapsed_ns) == (Ending.TIMEOUT, 30 * 10**9)
    expected = f"2 threads wait in a call of clock_nanosleep in ticker (short_races.c:{line_of('the endless wait')})"
    assert expected in [stuck.text for stuck in Explanation(outcome).stuck]


def test_a_crash_has_its_signal_and_its_line(races):
    _, outcome = first_failure(command_of(races, "withdrawal"))
    assert outcome.status == -signal.SIGSEGV
    explanation = Explanation(outcome)
    assert explanation.crash.location == f"short_races.c:{line_of('the late use')}"
    assert explanation.stuck == []


def test_a_python_thread_is_described_by_its_call_and_its_line(python, tmp_path):
    code = "import threading; threading.Event().wait()"
    outcome = run(Command.here([*python, "-c", code], directory=str(tmp_path)), Schedule(1))
    assert [stuck.text for stuck in Explanation(outcome).stuck] == [
        "a thread waits in a call of futex in <module> (<string>:1)"
    ]


@pytest.mark.skipif(not shutil.which("perl"), reason="perl is not installed")
def test_the_threads_of_another_interpreter_are_described_by_their_calls(engine, tmp_path):
    outcome = run(Command.here(["perl", "-e", "pipe(R, W); <R>"], directory=str(tmp_path)), Schedule(1))
    assert [stuck.text for stuck in Explanation(outcome).stuck] == ["a thread waits in a call of read"]
