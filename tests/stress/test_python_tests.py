"""Stresses projects with the real pytest and unittest."""

import json
import os
import random
import shlex
import sys
from xml.etree import ElementTree

import pytest
from tests.stress.test_tools import run

pytestmark = pytest.mark.full

PYTEST = (sys.executable, "-m", "pytest", "--disable-plugin-autoload")
UNITTEST = (sys.executable, "-m", "unittest")
PROJECTS = int(os.environ.get("SEATRIAL_TEST_PROGRAMS", "1"))
CONFTEST = """
import pytest

@pytest.fixture(scope="session")
def shared():
    return []

@pytest.fixture
def broken():
    yield
    raise OSError("cannot close")
"""
# Each has its decorator, its arguments and its body.
BODIES = {
    "passes": ("", "", "pass"),
    "prints": ("", "capfd", "print('1 failed in 0.1s', end=''); assert capfd.readouterr().out"),
    "writes": ("", "tmp_path", "(tmp_path / 'file').touch(exist_ok=False)"),
    "varies": ("@pytest.mark.parametrize('text', ['a b', 'é::[x]'])", "text", "assert text"),
    "skips": ("", "", "pytest.skip()"),
    "marked": ("@pytest.mark.skip", "", "assert False"),
    "expected": ("@pytest.mark.xfail", "", "assert False"),
    "sets": ("", "shared", "shared.append(1)"),
    "needs": ("", "shared", "assert shared"),
    "fails": ("", "", "assert 1 == 2"),
    "tears": ("", "broken", "pass"),
}
THREADS = """
import threading, time

def test_order():
    order = []
    threads = [threading.Thread(target=lambda n=n: (time.sleep(0), order.append(n))) for n in range(2)]
    for thread in threads:
        thread.start()
        FIX
    for thread in threads:
        thread.join()
    assert order == [0, 1]
"""
CASES = """
import unittest

class Broken(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        raise OSError("no server")
    def test_a(self): pass

class Sound(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.is_ready = True
    def test_passes(self): self.assertTrue(self.is_ready)
    @unittest.skip("later")
    def test_skips(self): pass
    def test_parts(self):
        for number in range(2):
            with self.subTest(number=number):
                self.assertEqual(number, 0)
    def test_skips_a_part(self):
        with self.subTest("runs"): pass
        with self.subTest("skips"): self.skipTest("later")
    def test_skips_all_parts(self):
        with self.subTest("skips"): self.skipTest("later")
"""
ERRORS_ELSEWHERE = """
import asyncio, threading

def fail():
    raise KeyError("lost")

def test_thread():
    thread = threading.Thread(target=fail)
    thread.start()
    thread.join()

def test_task():
    async def task():
        fail()
    async def main():
        async with asyncio.TaskGroup() as group:
            group.create_task(task())
    asyncio.run(main())
"""


def states_in(junit):
    tags = {"failure": "failed", "error": "failed", "skipped": "skipped"}
    states = {}
    for case in ElementTree.parse(junit).iter("testcase"):
        outcomes = [tags[part.tag] for part in case if part.tag in tags and part.get("type") != "pytest.xfail"]
        states[case.get("name").rpartition(".py::")[2]] = outcomes[0] if outcomes else "passed"
    return states


@pytest.mark.parametrize("seed", range(PROJECTS))
def test_a_generated_project_has_the_tests_and_outcomes_of_the_real_runner(project, seed):
    rng = random.Random(seed)
    project.write("conftest.py", CONFTEST)
    kinds = rng.sample(list(BODIES), len(BODIES))
    for file, part in enumerate((kinds[:5], kinds[5:])):
        tests = ["{1}\ndef test_{0}({2}):\n    {3}\n".format(kind, *BODIES[kind]) for kind in part]
        project.write(f"test_{file}.py", "import pytest\n" + "".join(tests))
    run(project, *PYTEST, "--junitxml=real.xml")
    result = project.stress(*PYTEST, runs=1, options=["--junit=ours.xml"])
    assert not [case for case in result["cases"] if case["state"] == "unknown"]
    assert states_in(project.root / "ours.xml") == states_in(project.root / "real.xml")


def test_a_race_is_named_replayed_and_verified(project):
    project.write("test_a.py", THREADS.replace("FIX", "") + "def test_other(): pass\n")
    (finding,) = project.stress(*PYTEST, runs=30, options=["-x", "--out=found"])["findings"]
    assert (finding["test"], finding["place"]["line"]) == ("test_a.py::test_order", 12)
    project.write("test_a.py", THREADS.replace("FIX", "thread.join()"))
    replay = project.result("run", "found/1")
    assert (replay["is_exact"], "\x1e" in replay["output"]) == (True, False)
    verified = project.seatrial("verify", "--json", "found/1")
    assert verified.returncode == 0, json.loads(verified.stdout)


def test_a_test_is_named_from_the_current_directory_and_not_from_the_root_of_pytest(project):
    project.write("part/pytest.ini", "[pytest]")
    project.write("part/test_a.py", "def test_a(): pass\ndef test_b(): assert False\n")
    result = project.stress(*PYTEST, "part", runs=1)
    states = {case["name"]: case["state"] for case in result["cases"]}
    assert states == {"part/test_a.py::test_a": "passed", "part/test_a.py::test_b": "failed"}


def test_a_plugin_that_breaks_the_listing_is_the_cause(project):
    project.write("conftest.py", "def pytest_collection_modifyitems(): raise KeyError('broken')")
    project.write("test_a.py", "def test_a(): pass")
    result = project.stress(*PYTEST, runs=1)
    assert (result["validity"], "KeyError: 'broken'" in result["reason"]) == ("UNKNOWN", True)


def test_a_second_attempt_does_not_hide_a_race(project):
    first_attempt = "attempts = []\n" + THREADS.replace("FIX", "attempts.append(thread)")
    project.write("test_a.py", first_attempt.replace("[0, 1]", "[0, 1] or len(attempts) > 2"))
    result = project.stress(*PYTEST, "-p", "rerunfailures", "--reruns=1", runs=30, options=["-x"])
    assert [finding["test"] for finding in result["findings"]] == ["test_a.py::test_order"]


def test_an_error_of_a_thread_or_a_task_has_its_own_line(project):
    project.write("test_a.py", ERRORS_ELSEWHERE)
    findings = project.stress(*PYTEST, "-Werror", runs=1, options=["--together"])["findings"]
    assert [finding["message"] for finding in findings] == ["test_a.py:5: KeyError: 'lost'"] * 2


def test_a_pass_with_a_dead_thread_names_the_option_that_fails_it(project):
    project.write("test_a.py", ERRORS_ELSEWHERE)
    result = project.stress(*PYTEST, "-k", "thread", runs=1)
    assert result["validity"] == "VALID"
    options = shlex.split(result["notes"][0].partition("; add ")[2])
    assert project.stress(*PYTEST, "-k", "thread", runs=1, options=options)["validity"] == "INVALID"


def test_a_test_that_hangs_is_named_with_its_output(project):
    hang = "def test_a():\n    print('waiting')\n    __import__('threading').Event().wait()\n"
    project.write("test_a.py", hang)
    (alone,) = project.stress(*PYTEST, runs=1)["findings"]
    assert (alone["test"], alone["symptom"], "waiting" in alone["output"]) == ("test_a.py::test_a", "deadlock", True)


@pytest.mark.parametrize(
    ("source", "arguments", "reason"),
    [
        ("", (), "the command selects no test"),
        ("import pytest\npytest.importorskip('absent')", ("-qq",), "all tests were skipped"),
        ("import absent", (), "cannot collect test_a.py: ModuleNotFoundError"),
        ("def test_a(): pass", ("--absent",), "unrecognized arguments: --absent"),
        ("def test_a(): pass", ("absent.py",), "file or directory not found"),
    ],
)
def test_a_command_that_runs_no_test_is_unknown(project, source, arguments, reason):
    project.write("test_a.py", source)
    result = project.stress(*PYTEST, *arguments, runs=1)
    assert result["validity"] == "UNKNOWN"
    assert reason in result["reason"]


def test_unittest_has_its_classes_and_subtests(project):
    project.write("test_a.py", CASES)
    result = project.stress(*UNITTEST, runs=1)
    states = {case["name"].removeprefix("test_a."): case["state"] for case in result["cases"]}
    assert states == {
        "Broken.test_a": "failed",
        "Sound.test_parts": "failed",
        "Sound.test_passes": "passed",
        "Sound.test_skips": "skipped",
        "Sound.test_skips_a_part": "passed",
        "Sound.test_skips_all_parts": "skipped",
    }
    assert sorted(finding["place"]["line"] for finding in result["findings"]) == [7, 20]


def test_the_hooks_name_the_tests_below_another_command_and_hide_from_them(project):
    project.write("site/sitecustomize.py", "import builtins\nbuiltins.IS_CUSTOMIZED = True\n")
    check = "import os\ndef test_a():\n    assert IS_CUSTOMIZED and os.environ['PYTHONPATH'] == 'site'\n"
    project.write("test_a.py", check + "def test_b():\n    assert False\n")
    result = project.stress("sh", "-c", " ".join(PYTEST), runs=1, PYTHONPATH="site")
    assert [finding["test"] for finding in result["findings"]] == ["test_a.py::test_b"]
    assert result["cases"][0]["reported_tests"] == {"test_a.py::test_a": "passed", "test_a.py::test_b": "failed"}
