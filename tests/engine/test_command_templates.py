"""Runs a small program that parks like a test runner, with the hooks of `stress`."""

import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from seatrial.engine.command import Command, run
from seatrial.engine.command_templates import CommandTemplates
from seatrial.engine.control import Request
from seatrial.engine.schedules import Schedule
from seatrial.stress.suites.python_tests import HOOK_DIRECTORY

pytestmark = [pytest.mark.full, pytest.mark.usefixtures("engine")]


def command_for(directory, before, after):
    source = f"import sys; sys.path.append({HOOK_DIRECTORY!r})\nimport os, random, time, seatrial_events as hooks\n"
    source += f"assert hooks.PARK == {Request.PARK}\n{before}\nselected = hooks.await_selection()\n{after}"
    return Command.here([sys.executable, "-I", "-S", "-c", source], directory=str(directory), selection="a test")


def test_each_copy_goes_on_alone_from_where_its_template_stopped(tmp_path):
    (tmp_path / "inner").mkdir()
    (tmp_path / "inner/input").write_text("onetwo")
    before = """
os.chdir("inner"); file = os.open("input", 0); os.read(file, 3); errors = os.dup(2); os.write(errors, b"start ")
time.sleep(5); began = time.monotonic()"""
    after = """
open("new", "x").close(); os.write(errors, b"end")
print(selected, os.read(file, 3), 0 < time.monotonic() - began < 1, os.get_inheritable(errors), random.random())"""
    command = command_for(tmp_path, before, after)
    with closing(CommandTemplates()) as templates, ThreadPoolExecutor(3) as pool:
        outcomes = list(pool.map(lambda seed: run(command, Schedule(seed), templates=templates), (1, 2, 1)))
        assert {(one.execution.without_template, one.stderr) for one in outcomes} == {("", b"start end")}
    assert all(one.stdout.startswith(b"a test b'two' True False 0.") for one in outcomes)
    assert outcomes[0].stdout != outcomes[1].stdout
    assert outcomes[0].digest == outcomes[2].digest == run(command, Schedule(1)).digest


@pytest.mark.parametrize(
    ("before", "after", "reason"),
    [
        ("import _thread; _thread.start_new_thread(time.sleep, (9,))", "", "a thread"),
        ("ends = os.pipe()", "os.write(ends[1], b'x'); os.read(ends[0], 1)", "a pipe"),
        ("os.mkdir('made')", "os.rmdir('made')", "changed files"),
        ("os.remove('old')", "assert not os.path.exists('old')", "changed files"),
        ("import signal; signal.alarm(9)", "assert signal.alarm(0)", "a timer"),
        ("import mmap; memory = mmap.mmap(-1, 1)", "assert not memory[0]; memory[0] = 1", "shared memory"),
    ],
)
def test_a_start_that_a_copy_could_not_continue_is_repeated(tmp_path, before, after, reason):
    (tmp_path / "old").touch()
    outcome = run(command_for(tmp_path, before, f"{after}\nprint(selected)"), Schedule(1))
    assert outcome.output == b"a test\n"
    assert reason in outcome.execution.without_template


def test_a_seed_that_the_tests_have_set_remains(tmp_path):
    command = command_for(tmp_path, "random.seed(1)", "print(random.random() == random.Random(1).random())")
    assert run(command, Schedule(1)).output == b"True\n"
