"""Holds and stacks in the threads of Python programs."""

import json
import os
import random
import sys

import pytest
from tests.engine.short_races import first_failure, has_failed, schedules

from seatrial.engine.command import Command, Ending, run
from seatrial.engine.explanation import Explanation
from seatrial.engine.schedules import Hold, Place, Schedule, Where

pytestmark = pytest.mark.full
PYTHONS = [sys.executable, *filter(None, os.environ.get("SEATRIAL_TEST_INTERPRETERS", "").split(":"))]
RACE = """
import sys, threading
lock, started, count = threading.Lock(), threading.Event(), 0
def add():
    global count
    started.wait()
    with lock:
        seen = count
        count += len(sys.argv) > 1
    with lock:
        count = count if len(sys.argv) > 1 else seen + 1
threads = [threading.Thread(target=add) for _ in range(2)]
for thread in threads: thread.start()
started.set()
for thread in threads: thread.join()
assert count == 2
"""
# `os.getpgid` keeps the interpreter's lock, so the other thread runs between the two stores only after a switch.
GAP = """
import os, threading
is_ready = is_complete = False
def publish():
    global is_ready, is_complete
    is_ready = True
    os.getpgid(0)
    is_complete = True
threading.Thread(target=publish).start()
os._exit(is_ready and not is_complete)
"""
TIMED_WAIT = """
import os, threading, time
threading.Thread(target=lambda: (time.sleep(0.001), os.getpgid(0))).start()
began = time.monotonic()
threading.Event().wait(0.005)
assert time.monotonic() - began >= 0.005
"""
STUCK = """
import json, sys, threading, traceback
def wait():
    frames = traceback.extract_stack()
    print(json.dumps([frame.lineno for frame in reversed(frames[:-1])]), flush=True)
    threading.Event().wait()
"""


def command_of(python, directory, code, *arguments, name="case.py"):
    (directory / name).write_text(code, encoding="utf-8")
    usual = {"directory": str(directory), "environment": {"PYTHONUTF8": "1"}, "date_ns": 10**18}
    return Command.here([python, "-S", name, *arguments], **usual)


@pytest.mark.parametrize("python", PYTHONS)
def test_a_hold_switches_threads_and_has_its_line(engine, tmp_path, python):
    command = command_of(python, tmp_path, GAP)
    assert run(command, Schedule(1)).status == 0
    outcome = run(command, Schedule(1, (Hold(Place(Where.BEFORE_CALL, "getpgid"), 1, 4_000_000),)))
    assert outcome.status == 1 and outcome.elapsed_ns - outcome.execution.held[0].time_ns < 5_000_000
    assert Explanation(outcome).holds[0].text == "before its call of getpgid at case.py:7"


@pytest.mark.parametrize("python", PYTHONS)
def test_a_wait_that_is_as_long_as_the_interval_between_switches_does_not_end_early(engine, tmp_path, python):
    hold = Hold(Place(Where.BEFORE_CALL, "getpgid"), 1, 4_000_000)
    outcome = run(command_of(python, tmp_path, TIMED_WAIT), Schedule(1, (hold,)))
    assert (outcome.holds, outcome.status) == ((hold,), 0)


def test_a_race_between_two_uses_of_a_lock_is_found(engine, tmp_path):
    first_failure(command_of(sys.executable, tmp_path, RACE), count=300)
    assert not any(has_failed(outcome) for _, outcome in schedules(command_of(sys.executable, tmp_path, RACE, "ok"), 8))


@pytest.mark.parametrize("python", PYTHONS)
def test_the_lines_of_a_stuck_thread_are_those_of_a_traceback(engine, tmp_path, python):
    rng, code, callee = random.Random(1), STUCK, "wait"
    for number in range(6):
        fillers = ["\n" * rng.choice([1, 3, 200]), "x = (1,\n2)\n", "for x in (): pass\n", f"x = {' ' * 150}len('')\n"]
        before, after = ("".join(f"    {rng.choice(fillers)}" for _ in range(8)) for _ in range(2))
        call = rng.choice([f"{callee}()", f"print(1,\n{callee}(\n))", f"while [] == []: {callee}()"])
        callee = f"größe_{'函' * (number % 2)}{number}"
        code += f"def {callee}():\n{before}    {call}\n{after}"
    outcome = run(command_of(python, tmp_path, f"{code}{callee}()\n", name="prüfung 1.py"), Schedule(1))
    assert outcome.ending is Ending.DEADLOCK
    innermost, *callers = Explanation(outcome).stuck[0].frames
    assert (innermost.function, innermost.location) == ("wait", "prüfung 1.py:6")
    assert [int(frame.line) for frame in callers] == json.loads(outcome.stdout)
    assert [frame.function for frame in callers[:2]] == ["größe_0", "größe_函1"]
