"""A hold has its callers up to the test's line, also those that the compiler has inlined."""

import shutil
import subprocess

import pytest
from tests.engine.short_races import command_of

from seatrial.engine.blocks.functions import Program
from seatrial.engine.command import run
from seatrial.engine.explanation import Explanation
from seatrial.engine.schedules import Hold, Place, Schedule, Where

pytestmark = pytest.mark.full
C_PROGRAM = """#include <pthread.h>
#include <unistd.h>
static void *idle(void *unused) { pause(); return unused; }
static inline int inner(void) { return getpgid(0) + 1; }
static inline int outer(void) { return inner() * 2; }
int main(void) {
    pthread_t thread;
    pthread_create(&thread, 0, idle, 0);
    return !outer();
}
"""
GO_TEST = """package one
import ("fmt"; "runtime"; "syscall"; "testing")
//go:noinline
func call() { syscall.Getpgid(0); for i := 0; i < 5; i++ { _, _, line, _ := runtime.Caller(i); fmt.Println(line) } }
func inner() { call() }
func outer() { inner() }
func TestIt(t *testing.T) {
	outer()
}
"""


def held_lines(command):
    outcome = run(command, Schedule(1, (Hold(Place(Where.BEFORE_CALL, "getpgid"), 1, 1000),)))
    return [int(frame.line) for frame in Explanation(outcome).holds[0].frames if frame.line], outcome


@pytest.mark.skipif(not shutil.which("addr2line"), reason="addr2line is not installed")
@pytest.mark.parametrize("optimization", ["-O0", "-O2"])
def test_the_callers_in_c_do_not_depend_on_optimization(engine, tmp_path, optimization):
    (tmp_path / "one.c").write_text(C_PROGRAM)
    subprocess.run(["cc", "-g", optimization, "-pthread", "-o", "one", "one.c"], cwd=tmp_path, check=True)
    assert held_lines(command_of(tmp_path / "one", ""))[0] == [4, 5, 9]


@pytest.mark.external
@pytest.mark.skipif(not shutil.which("go"), reason="Go is not installed")
def test_the_callers_in_a_stripped_go_test_are_those_that_its_runtime_names(engine, tmp_path):
    (tmp_path / "go.mod").write_text("module one\n")
    (tmp_path / "one_test.go").write_text(GO_TEST)
    subprocess.run(["go", "test", "-c", "-ldflags=-s -w", "-o", "tests"], cwd=tmp_path, check=True)
    lines, outcome = held_lines(command_of(tmp_path / "tests", "-test.run=It"))
    assert lines == list(map(int, outcome.stdout.split()[:4])) == [4, 5, 6, 8]
    content = (tmp_path / "tests").read_bytes()
    assert inlining_calls_in(with_further_module_fields(content)) == inlining_calls_in(content) != set()


def with_further_module_fields(content):
    """Move `gofunc` by three words, as Go 1.27 has done. An older Go than 1.26 lacks this section."""
    module = Program(content).elf.section(".go.module")
    if module is None:
        return content
    at = module.offset + 37 * 8
    return content[:at] + bytes(24) + content[at : at + 96] + content[at + 120 :]


def inlining_calls_in(content):
    go = Program(content).go
    test = next(function for function in go.functions if function.name == "one.TestIt")
    return {call for address in range(test.start, test.end) for call in go.inlining_calls(test, address)}
