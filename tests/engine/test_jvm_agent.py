"""Holds and stacks in the threads of Java programs."""

import shutil
import subprocess
from pathlib import Path

import pytest
from tests.engine.short_races import first_failure, has_failed, schedules

from seatrial.engine.command import Command, Ending, run
from seatrial.engine.explanation import Explanation
from seatrial.engine.schedules import Schedule
from seatrial.frames import LOCK

pytestmark = [pytest.mark.slow, pytest.mark.external]
SOURCE = Path(__file__).with_name("programs") / "Races.java"
JAVA = shutil.which("java")
EACH_JAVA = sorted({str(path.resolve()) for path in Path("/usr/lib/jvm").glob("*/bin/java")}) or [JAVA]


def compiled(directory, *flags):
    if not shutil.which("javac"):
        pytest.skip("there is no javac here")
    subprocess.run(
        ["javac", "-J-XX:TieredStopAtLevel=1", "--release", "17", *flags, "-d", directory, SOURCE], check=True
    )
    return directory


@pytest.fixture(scope="module")
def classes(tmp_path_factory):
    return compiled(tmp_path_factory.mktemp("classes"), "-g")


def command_of(directory, *arguments, **changes):
    return Command.here(arguments, directory=str(directory), environment={}, date_ns=10**18, **changes)


def line_of(comment):
    lines = SOURCE.read_text().splitlines()
    return next(f"Races.java:{number}" for number, line in enumerate(lines, 1) if f"/* {comment} */" in line)


@pytest.mark.parametrize("case", ["increment", "update"])
def test_a_race_inside_one_line_is_found_and_repeated(engine, classes, case):
    command = command_of(classes, JAVA, "Races", case)
    schedule, outcome = first_failure(command, count=100)
    assert line_of(case) in [held.frame.location for held in Explanation(outcome).holds if held.frame]
    assert run(command, Schedule(schedule.seed, outcome.holds)).digest == outcome.digest


@pytest.mark.parametrize("case", ["safe", "spin"])
def test_a_program_without_a_race_is_held_and_passes(engine, classes, case):
    outcomes = [outcome for _, outcome in schedules(command_of(classes, JAVA, "Races", case), 6)]
    assert outcomes[0].holds and not outcomes[0].execution.unheld
    assert not any(map(has_failed, outcomes))


@pytest.mark.parametrize("java", EACH_JAVA)
def test_a_sequential_program_has_no_places_and_computes_as_usual(engine, classes, java):
    native = subprocess.run([java, "Races", "sequential"], cwd=classes, capture_output=True, check=True)
    ((_, outcome),) = schedules(command_of(classes, java, "Races", "sequential"), 1)
    assert (outcome.status, outcome.stdout) == (0, native.stdout)
    execution = outcome.execution
    assert not (execution.is_concurrent or execution.line_visits or execution.call_visits or execution.unheld)


@pytest.mark.parametrize("java", EACH_JAVA)
def test_stuck_threads_have_their_lines(engine, classes, java):
    outcome = run(command_of(classes, java, "Races", "deadlock", limit_s=2), Schedule(1))
    assert outcome.ending is Ending.TIMEOUT
    stuck = {one.frames[0].location: one for one in Explanation(outcome).stuck}
    is_at_lock = {place: one.waits_for == LOCK for place, one in stuck.items()}
    assert is_at_lock == {line_of("lock"): True, line_of("monitor"): True, line_of("join"): False}
    assert [frame.function for frame in stuck[line_of("join")].frames] == ["Races.runBoth", "Races.main"]


@pytest.mark.parametrize(
    ("jar", "arguments", "is_own"),
    [
        ("app.jar", ["-jar", "app.jar"], True),
        ("app.jar", ["-cp", "app.jar", "Races"], True),
        (".m2/app.jar", ["-jar", ".m2/app.jar"], False),
    ],
)
def test_only_the_projects_own_jar_files_have_places(engine, classes, tmp_path, jar, arguments, is_own):
    (tmp_path / jar).parent.mkdir(exist_ok=True)
    subprocess.run(["jar", "-c", "-f", tmp_path / jar, "-e", "Races", "-C", classes, "."], check=True)
    outcome = run(command_of(tmp_path, JAVA, *arguments, "safe"), Schedule(1))
    assert (outcome.status, bool(outcome.execution.line_visits)) == (0, is_own)


def test_a_jvm_without_the_agent_is_reported(engine, classes):
    outcome = run(command_of(classes, "/usr/bin/env", "-i", JAVA, "Races", "safe"), Schedule(1))
    assert ["JAVA_TOOL_OPTIONS" in one.problem for one in outcome.execution.unheld] == [True]


def test_classes_without_lines_are_reported(engine, tmp_path):
    outcome = run(command_of(compiled(tmp_path, "-g:none"), JAVA, "Races", "safe"), Schedule(1))
    assert ["no line numbers" in one.problem for one in outcome.execution.unheld] == [True]
