"""The lines of Python code as places for holds."""

import shutil
import subprocess
import sys

import pytest
from tests.engine.short_races import first_failure, has_failed, schedules
from tests.engine.test_python_threads import PYTHONS, command_of

from seatrial.engine.command import Command, Ending, run
from seatrial.engine.explanation import Explanation
from seatrial.engine.schedules import Hold, Planner, Schedule, frames_of_lines

pytestmark = [pytest.mark.slow, pytest.mark.full, pytest.mark.usefixtures("engine")]
every_python = pytest.mark.parametrize("python", PYTHONS)
HOLD_NS = 4_000_000

REGISTRY = """
import contextlib, sys, threading
items, made = {}, []
lock = threading.Lock() if "fixed" in sys.argv else contextlib.nullcontext()
def get():
    with lock:
        if "a" not in items:
            items["a"] = made.append(1)
threads = [threading.Thread(target=get) for _ in range(2)]
for thread in threads: thread.start()
for thread in threads: thread.join()
assert len(made) == 1
"""
GAP_LINE = 8
LAST_ROUND = """
import sys, threading
state, last_round = {}, threading.Event()
def read():
    last_round.wait()
    state["seen"] = state["copy"]
reader = threading.Thread(target=read)
reader.start()
for number in range(20_000):
    if "fixed" in sys.argv: state["copy"] = number
    if number == 19_999: last_round.set()
    state["copy"] = number
reader.join()
assert state["seen"] == 19_999
"""
UPDATING = """
import sys, threading
print(sys.version)
counts = {{0: 0}}
def add():
    {}
threads = [threading.Thread(target=add) for _ in range(2)]
for thread in threads: thread.start()
for thread in threads: thread.join()
assert counts[0] == 2
"""
# Its first lines run while another thread exists, and its last one after that has ended.
BESIDE_A_THREAD = """
import threading
done = threading.Event()
thread = threading.Thread(target=done.wait)
thread.start()
{}
done.set()
thread.join()
alone = True
"""
COUNTING = BESIDE_A_THREAD.format("for number in range(1_000_000):\n    last = number")
SPINNING = """
import threading, time
is_stopped, rounds = False, 0
def spin():
    global rounds
    while not is_stopped:
        rounds += 1
thread = threading.Thread(target=spin)
thread.start()
time.sleep(0.01)
is_stopped = True
thread.join()
print(rounds)
"""
TRACED = """
import sys, threading
seen = []
def trace(frame, event, argument):
    if frame.f_code.co_name == "work":
        seen.append((event, frame.f_lineno))
        return trace
def work():
    work.tracer = sys.gettrace()
    assert work.tracer is trace
threading.settrace(trace)
sys.settrace(trace)
thread = threading.Thread(target=work)
thread.start()
thread.join()
work()
sys.settrace(None)
print(seen, sys.gettrace())
"""
RECURSING = BESIDE_A_THREAD.format(
    "import sys; sys.setrecursionlimit(10**6)\ndef descend(depth): return depth and descend(depth - 1)\ndescend(10**5)"
)


def visits_of(outcome):
    assert not has_failed(outcome), outcome.output
    return {line.frame.location: line.visits for line in outcome.execution.line_visits}


def place_at(outcome, line):
    return next(place for place, frame in frames_of_lines(outcome.execution).items() if frame.line == str(line))


def with_arguments(command, *arguments, **environment):
    changes = {"directory": command.directory, "date_ns": command.date_ns}
    return Command.here(arguments, environment=command.environment | environment, **changes)


@every_python
def test_a_race_between_two_lines_is_found_and_its_holds_repeat_it(tmp_path, python):
    command = command_of(python, tmp_path, REGISTRY)
    schedule, outcome = first_failure(command, count=30)
    assert f"at case.py:{GAP_LINE}" in [held.text for held in Explanation(outcome).holds]
    assert run(command, Schedule(schedule.seed, outcome.holds)).digest == outcome.digest


@every_python
def test_the_same_lines_pass_with_a_lock(tmp_path, python):
    outcomes = [outcome for _, outcome in schedules(command_of(python, tmp_path, REGISTRY, "fixed"), 8)]
    assert not any(map(has_failed, outcomes))
    assert all(outcome.execution.line_visits and not outcome.execution.unheld for outcome in outcomes)


@every_python
@pytest.mark.parametrize("update", ["counts[0] = counts.get(0) + 1", "counts[0] += 1"])
def test_a_line_is_held_before_its_store_only_where_the_interpreter_can_switch_threads(tmp_path, python, update):
    command = command_of(python, tmp_path, UPDATING.format(update))
    can_switch = "get" in update or b"free-threading" in run(command, Schedule(1)).stdout
    assert any(has_failed(outcome) for _, outcome in schedules(command, 60 if can_switch else 12)) == can_switch


@pytest.mark.parametrize(("arguments", "count"), [((), 60), (("fixed",), 12)])
def test_a_race_that_shows_only_in_the_last_round_of_a_loop_is_found(tmp_path, arguments, count):
    command = command_of(sys.executable, tmp_path, LAST_ROUND, *arguments)
    assert any(has_failed(outcome) for _, outcome in schedules(command, count)) == (not arguments)


def test_a_hold_is_found_again_after_its_line_has_moved(tmp_path):
    _, outcome = first_failure(command_of(sys.executable, tmp_path, REGISTRY), count=30)
    held = next(held for held in Explanation(outcome).holds if held.text == f"at case.py:{GAP_LINE}")
    moved, planner = command_of(sys.executable, tmp_path, "\n" * 40 + REGISTRY), Planner(1)
    assert planner.near(held.frame, held.hold) is None
    planner.learn(run(moved, Schedule(1)))
    assert any(has_failed(run(moved, planner.near(held.frame, held.hold))) for _ in range(40))


@every_python
def test_a_loop_is_counted_without_stops_and_can_be_held_at_any_visit(tmp_path, python):
    command = command_of(python, tmp_path, COUNTING)
    plain = run(command, Schedule(1))
    assert visits_of(plain)["case.py:7"] == 1_000_000
    assert plain.execution.work_ns - plain.execution.computing_ns < 100_000_000  # The price of 5,000 stops.
    last, unreached = (Hold(place_at(plain, 7), visit, HOLD_NS) for visit in (1_000_000, 1_000_001))
    assert run(command, Schedule(1, (unreached,))).digest == plain.digest
    assert run(command, Schedule(1, (last, unreached))).holds == (last,)


def test_only_own_lines_beside_another_thread_are_places(tmp_path):
    (tmp_path / "site-packages").mkdir()
    (tmp_path / "site-packages" / "installed.py").write_text("value = 1\n")
    (tmp_path / "own.py").write_text("value = 1\n")
    code = BESIDE_A_THREAD.format("import sys; sys.path.append('site-packages'); import installed, own; exec('1')")
    visits = visits_of(run(command_of(sys.executable, tmp_path, code), Schedule(1)))
    assert set(visits) == {"case.py:6", "own.py:1", "case.py:7", "case.py:8"}


@pytest.mark.parametrize(("source", "is_own"), [("src/shop/cart.py", True), ("shop/settings.toml", False)])
def test_an_installed_copy_of_the_project_is_own_code(tmp_path, source, is_own):
    packages = "env/lib/python3.11/site-packages"
    for name in (f"{packages}/shop/cart.py", source):
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text("import threading; threading.Event().wait()\n")
    code = BESIDE_A_THREAD.format(f"import sys; sys.path.insert(0, {packages!r}); import shop.cart")
    outcome = run(command_of(sys.executable, tmp_path, code), Schedule(1))
    assert ("cart.py:1" in {line.frame.location for line in outcome.execution.line_visits}) == is_own
    assert [stuck.frames[0].location for stuck in Explanation(outcome).stuck] == [
        "cart.py:1" if is_own else "case.py:6"
    ]


@every_python
def test_a_loop_that_counts_until_it_is_stopped_ends_and_repeats(tmp_path, python):
    first, second = (run(command_of(python, tmp_path, SPINNING), Schedule(1)) for _ in range(2))
    assert (first.ending, first.status) == (Ending.EXITED, 0)
    assert int(first.stdout) == int(second.stdout) > 0


@every_python
def test_a_trace_function_of_the_program_gets_its_usual_events(tmp_path, python):
    command = command_of(python, tmp_path, TRACED)
    outcome = run(command, Schedule(1))
    assert {"case.py:9", "case.py:10"} <= set(visits_of(outcome))
    assert outcome.stdout == subprocess.check_output(command.arguments, cwd=tmp_path)


def test_coverage_measures_the_lines_that_are_places(tmp_path):
    command = command_of(sys.executable, tmp_path, REGISTRY)
    script = f"{sys.executable} -m coverage run case.py fixed && {sys.executable} -m coverage report --format=total"
    outcome = run(with_arguments(command, "/bin/sh", "-c", script), Schedule(1))
    assert f"case.py:{GAP_LINE}" in visits_of(outcome)
    assert outcome.stdout == b"100\n"


@every_python
@pytest.mark.parametrize("options", [["-I", "-X", "dev"], []])
def test_a_child_has_places_whatever_its_options_and_its_sitecustomize(tmp_path, python, options):
    (tmp_path / "sitecustomize.py").write_text("print('customized')\n")
    command = command_of(python, tmp_path, REGISTRY)
    parent = f"import subprocess; subprocess.run({[python, *options, 'case.py', 'fixed']}, check=True)"
    outcome = run(with_arguments(command, python, "-I", "-c", parent, PYTHONPATH=str(tmp_path)), Schedule(1))
    assert f"case.py:{GAP_LINE}" in visits_of(outcome)
    assert outcome.output == (b"" if options else b"customized\n")


@every_python
def test_a_deep_recursion_beside_a_thread_does_not_overflow_the_stack(tmp_path, python):
    assert "case.py:7" in visits_of(run(command_of(python, tmp_path, RECURSING), Schedule(1)))


@pytest.mark.parametrize(("code", "is_reported"), [(REGISTRY, True), ("pass", False)], ids=["threads", "alone"])
def test_an_interpreter_without_the_library_is_reported_if_it_has_threads(tmp_path, code, is_reported):
    command = command_of(sys.executable, tmp_path, code, "fixed")
    outcome = run(with_arguments(command, shutil.which("env"), "-i", *command.arguments), Schedule(1))
    assert not visits_of(outcome)
    reported = [(one.language, "LD_PRELOAD" in one.problem) for one in outcome.execution.unheld]
    assert reported == [("Python", True)] * is_reported


@every_python
def test_a_runtime_reports_why_its_lines_are_no_places(tmp_path, python):
    taken = "import sys\nif sys.version_info >= (3, 12): [sys.monitoring.use_tool_id(n, 'a') for n in (3, 4)]; print(1)"
    outcome = run(command_of(python, tmp_path, taken + REGISTRY, "fixed"), Schedule(1))
    problems = [one.problem for one in outcome.execution.unheld]
    assert problems == (["other tools use the IDs 3 and 4 of sys.monitoring"] if outcome.stdout else [])
