"""A hang and a silent crash are given their place in the program, which is the one that gdb shows."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from seatrial.engine.stacks import Occasion, Symbols, crashed_frame, waiters_of

pytestmark = pytest.mark.slow
PROGRAMS = Path(__file__).with_name("programs")


@pytest.fixture(scope="module", params=["-O0", "-O2"])
def program(request, tmp_path_factory):
    path = tmp_path_factory.mktemp("stuck") / "stuck"
    subprocess.run(["cc", "-w", "-g", request.param, "-pthread", "-o", path, PROGRAMS / "stuck.c"], check=True)
    return path


def symbols_of(execution):
    return Symbols(execution.stacks, execution.coverage.programs, Path)


def waiters_in(execution):
    return waiters_of(execution.stacks, symbols_of(execution))


@pytest.mark.parametrize(("idle", "queued"), [(0, 0), (3, 5)])
def test_a_deadlock_is_blamed_on_the_threads_that_hold_the_locks(idle, queued, program, as_node):
    execution, _ = as_node(program, "deadlock", idle, queued, stacks=True, seed=idle)
    waiters = waiters_in(execution)
    assert {(one.frames[0].place, one.frames[0].location) for one in waiters if one.is_blamed} == {
        ("transfer", "stuck.c:16")
    }
    assert waiters[0].is_blamed
    assert sum(one.count_of_threads for one in waiters if one.is_stuck) == 2 + queued


def test_idle_threads_are_not_stuck(program, as_node):
    waiters = waiters_in(as_node(program, "sound", 2, 0, stacks=True)[0])
    assert {one.frames[0].function: one.is_stuck for one in waiters} == {"idle": False, "main": False}


@pytest.mark.full
@pytest.mark.skipif(not shutil.which("go"), reason="needs Go")
def test_the_goroutine_that_locks_twice_is_blamed_even_in_a_stripped_program(as_node, tmp_path):
    subprocess.run(["go", "build", "-ldflags=-s -w", "-o", tmp_path / "stuck", PROGRAMS / "stuck.go"], check=True)
    waiters = waiters_in(as_node(tmp_path / "stuck", stacks=True)[0])
    assert [one.describe() for one in waiters if one.is_stuck] == [
        "a thread of node 1 waits for a lock in main.size (stuck.go:12), called from main.handle (stuck.go:20)",
        "a thread of node 1 waits for a lock in main.handle (stuck.go:17)",
    ]


@pytest.mark.full
@pytest.mark.skipif(not shutil.which("go"), reason="needs Go")
def test_a_goroutine_that_cannot_send_is_blamed_before_those_at_locks(as_node, tmp_path):
    subprocess.run(["go", "build", "-o", tmp_path / "stuck", PROGRAMS / "stuck_sender.go"], check=True)
    waiters = waiters_in(as_node(tmp_path / "stuck", stacks=True)[0])
    assert [one.frames[0].location for one in waiters if one.is_blamed] == ["stuck_sender.go:14"]


def frame_of_crash(program, mode, as_node):
    execution, _ = as_node(program, mode, 0, 0, preempt=False)
    crash = execution.error_exits[0]
    return crashed_frame(execution.stacks, symbols_of(execution), crash.node, crash.time_ns)


@pytest.mark.parametrize(("mode", "line"), [("segv", 27), ("segv-in-libc", 28), ("abort", 29)])
def test_a_silent_crash_names_its_function_and_line(mode, line, program, as_node):
    frame = frame_of_crash(program, mode, as_node)
    assert (frame.place, frame.location) == ("crash", f"stuck.c:{line}")


@pytest.mark.full
@pytest.mark.skipif(not shutil.which("gdb"), reason="needs gdb")
def test_the_place_of_a_crash_is_the_one_in_gdbs_backtrace(program, as_node):
    command = ["gdb", "-nx", "-batch", "-ex", "run", "-ex", "backtrace", "--args", program, "segv-in-libc", "0", "0"]
    shown = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True).stdout
    frame = frame_of_crash(program, "segv-in-libc", as_node)
    assert re.search(r"^#\d.* (\w+) \(.*/(stuck.c:\d+)", shown, re.MULTILINE).groups() == (frame.place, frame.location)


BAD_POINTERS = """#include <string.h>
void (*volatile hook)(void); char *volatile name; volatile int count;
__attribute__((noinline)) void vote(void) { hook(), count++; }
__attribute__((noinline)) void commit(void) { hook = (void *)&count, hook(), count++; }
__attribute__((noinline)) void greet(void) { count += strlen(name); }
int main(int argc, char **argv) { *argv[1] == 'v' ? vote() : *argv[1] == 'c' ? commit() : greet(); return count; }
"""


@pytest.mark.full
@pytest.mark.parametrize("flags", ["-g -O0", "-g -O2", "-g -O2 -static", "-g -O2 -static-pie", "-O2 -static"])
@pytest.mark.sampled(2)
def test_a_bad_pointer_is_blamed_on_the_function_that_used_it(flags, as_node, tmp_path):
    (tmp_path / "hooks.c").write_text(BAD_POINTERS)
    subprocess.run(["cc", "-w", *flags.split(), "-o", "hooks", "hooks.c"], cwd=tmp_path, check=True)
    for function in ("vote", "commit", "greet"):
        execution, _ = as_node(tmp_path / "hooks", function, preempt=False)
        crash = execution.error_exits[0]
        at = execution.stacks, symbols_of(execution), crash.node, crash.time_ns
        assert (crashed_frame(*at, Occasion.CAUSE) or crashed_frame(*at)).place == function
