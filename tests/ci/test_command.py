"""`.ci/run` on a small project of its own, whose Makefile and tests take no time."""

import json
import os
import shutil
import signal
import subprocess
import sys
import time
from collections import Counter

import pytest
from tests.ci import changes, long_runs, skips, steps
from tests.ci.long_runs import ROOT

MAKEFILE = """
install:
demo:
test:
\t.venv/bin/python -m pytest -q -n 1 -m 'not full' $(ARGS)
"""
PYTEST_INI = "[pytest]\nmarkers =\n  full\n  sampled\n"
LONG_RUNS = """
[rare]
inputs = ["rare.txt"]
tests = ["tests/test_rare.py"]
commands = ["grep -q sound rare.txt"]
workers = 1
"""
SKIPS = """
skip = [{ reasons = ["needs a *"], when = "true" }, { reasons = ["needs root"], when = "false" }]
"""
HEADER = """
import os, subprocess, time, pytest
@pytest.fixture(autouse=True)
def note(request):
    with open("ran.log", "a") as file: print(request.node.name, file=file)
"""
RARE_TESTS = """
def test_rare_quick(): pass
@pytest.mark.full
def test_rare_long(): pass
"""


class Project:
    def __init__(self, root):
        self.root = root
        shutil.copytree(ROOT / "tests/ci", root / "tests/ci", ignore=shutil.ignore_patterns("test_*", "__pycache__"))
        for script in (".ci/run", "scripts/as-new-user.sh"):
            self.write(script, (ROOT / script).read_text())
        self.write(".ci/install", "#!/bin/sh\ntouch installed.log\n")
        # The plugins of this checkout would take most of the time.
        python = f'#!/bin/sh\nPYTEST_DISABLE_PLUGIN_AUTOLOAD=1 exec {sys.executable} "$@" -p xdist.plugin\n'
        self.write(".venv/bin/python", python)
        self.write(".gitignore", "*.log\n__pycache__\n.pytest_cache\n/.ci/last-*\n")
        self.write("Makefile", MAKEFILE)
        self.write("pytest.ini", PYTEST_INI)
        self.write("rare.txt", "sound")
        self.write("tests/ci/long_runs.toml", LONG_RUNS)
        self.write("tests/ci/long_runs_passed.json", "{}")
        self.write("tests/ci/costs.json", "{}")
        self.write("tests/ci/skips.toml", SKIPS)
        self.write("tests/test_rare.py", HEADER + RARE_TESTS)
        subprocess.run(["git", "init", "-q"], cwd=root, check=True)

    def write(self, name, text):
        path = self.root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        path.chmod(0o755)

    def start(self, *arguments):
        (self.root / "ran.log").write_text("")
        environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
        environment["PYTHON"] = sys.executable
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        return subprocess.Popen([self.root / ".ci/run", *arguments], env=environment, **pipes)

    def run(self, *arguments, status):
        process = self.start(*arguments)
        output, _ = process.communicate(timeout=300)
        assert process.returncode == status, output
        return output

    def commit(self):
        identity = ["-c", "user.name=tests", "-c", "user.email=tests@example.invalid"]
        for command in (["add", "-A"], [*identity, "commit", "-qm", "Change"]):
            subprocess.run(["git", *command], cwd=self.root, check=True)

    def add_costly_tests(self, *directories):
        """Give each directory ten tests, of which the budget has room for six in all."""
        costs = {}
        for directory in directories:
            name = directory.rpartition("/")[2]
            text = f'@pytest.mark.full\n@pytest.mark.parametrize("n", range(10))\ndef test_{name}(n):\n'
            self.write(f"{directory}/test_{name}.py", f'{HEADER}{text}    assert os.getenv("FAILS") != f"{name}{{n}}"')
            costs |= {f"{directory}/test_{name}.py::test_{name}[{n}]": steps.BUDGET_CPU_S / 6 for n in range(10)}
        self.write("tests/ci/costs.json", json.dumps(costs))

    def functions_that_ran(self):
        return Counter(name.removeprefix("test_").partition("[")[0] for name in self.tests_that_ran())

    def tests_that_ran(self):
        return sorted((self.root / "ran.log").read_text().split())


@pytest.fixture
def project(tmp_path):
    return Project(tmp_path)


def test_every_entry_of_the_tables_exists():
    assert skips.read_declared_skips()
    runs = long_runs.read_long_runs()
    assert json.loads(long_runs.PASSED.read_text()).keys() <= runs.keys()
    for run in runs.values():
        assert [path for path in run.inputs if not any(ROOT.glob(path))] == []
        for entry in run.tests:
            path, _, function = entry.partition("[")[0].partition("::")
            assert (ROOT / path).exists()
            assert not function or f"def {function}(" in (ROOT / path).read_text()


def test_a_long_run_is_due_when_its_own_tests_change():
    for run in long_runs.read_long_runs().values():
        paths = [entry.partition("::")[0] for entry in run.tests]
        assert not paths or set(long_runs.files_below(paths)) <= set(long_runs.files_below(run.inputs)), run.name


def test_the_stored_data_of_releases_is_never_sampled():
    files = set((ROOT / "tests/released").glob("test_*.py")) - {ROOT / "tests/released/test_corpus.py"}
    assert [file.name for file in files if "mark.sampled" in file.read_text()] == []


@pytest.mark.parametrize("name", ["PYTEST_ADDOPTS", "SEATRIAL_REWRITE"])
def test_a_variable_that_weakens_the_tests_does_not_reach_them(name, monkeypatch):
    monkeypatch.setenv(name, "1")
    assert name not in steps.environment()


@pytest.mark.parametrize(
    ("file", "tests"),
    [
        ("src/seatrial/harness/search/draw/trials.py", "tests/harness/search/draw"),
        ("src/seatrial/engine/native/base/any.c", "tests/engine"),
        ("src/seatrial/history.py", "tests/base"),
        ("tests/engine/programs/waiters.c", "tests/engine"),
        ("tests/engine/test_build.py", "tests/engine/test_build.py"),
        ("docs/index.md", "tests/docs"),
        ("Makefile", "tests/tidy"),
    ],
)
def test_a_file_is_tested_by_the_nearest_directory_that_mirrors_it(file, tests):
    assert changes.tests_of(file) == tests


@pytest.mark.slow
@pytest.mark.full
class TestTheCommand:
    def test_each_function_runs_once_and_the_seed_draws_the_costly_cases(self, project):
        tests = """
def test_quick(): pass
def test_optional():
    if not os.path.exists("installed.log"): pytest.skip("not installed")
@pytest.mark.full
@pytest.mark.parametrize("n", range(2))
def test_cheap(n): pass
@pytest.mark.full
@pytest.mark.sampled(2)
@pytest.mark.parametrize("n", range(20))
def test_costly(n): pass
@pytest.mark.xfail(strict=True)
def test_known(): assert False
@pytest.mark.full
def test_nested(request):
    options = [word for word in request.config.invocation_params.args if word.startswith("--ci-")]
    assert len(options) == 2
    subprocess.check_call([".venv/bin/python", "-m", "pytest", "-ptests.ci.plugin", *options, "--co", "-k", "quick"])
"""
        project.write("tests/test_a.py", HEADER + tests)
        output = project.run("--seed", "1", status=0)
        costly = [name for name in project.tests_that_ran() if "costly" in name]
        others = [name.removeprefix("test_") for name in project.tests_that_ran() if name not in costly]
        assert others == ["cheap[0]", "cheap[1]", "known", "nested", "optional", "optional", "quick", "rare_quick"]
        assert len(costly) == 2
        assert "left out 19 costly tests" in output
        assert output.endswith("PASSED: 9 passed, 0 failed, 0 skipped\n")

        project.run("--seed", "2", "tests/test_a.py::test_costly", status=0)
        assert len(project.tests_that_ran()) == 2
        assert project.tests_that_ran() != costly

    def test_the_budget_goes_to_planted_bugs_stored_data_and_what_changed_since_the_last_pass(self, project):
        project.add_costly_tests("tests/harness/planted", "tests/released", "tests/changed", "tests/other")
        project.write("tests/ci/long_runs.toml", LONG_RUNS + "is_isolated = true")
        project.write("tests/test_a.py", "def test_quick(): pass")
        project.commit()
        project.run(status=0)
        assert project.functions_that_ran()["rare_quick"] == 1

        project.write("src/seatrial/changed/module.py", "")
        project.commit()
        output = project.run(status=0)
        assert project.functions_that_ran() == {"planted": 2, "released": 2, "changed": 2}
        assert "left out 34 costly tests" in output and "none of their tests has run: rare" in output

        project.run("--release", status=1)
        assert project.functions_that_ran().total() == 41

    def test_a_test_that_failed_is_drawn_next_time(self, project, monkeypatch):
        project.add_costly_tests("tests/released", "tests/other")
        project.commit()
        project.write(".ci/last-pass", subprocess.getoutput(f"git -C {project.root} rev-parse HEAD"))
        monkeypatch.setenv("FAILS", "other7")
        project.run("tests/other", status=1)
        project.run("tests/test_rare.py", status=0)
        assert "== Failed\ntests/other/test_other.py::test_other[7]\n" in project.run(status=1)
        assert project.functions_that_ran() == {"other": 1, "released": 5, "rare_quick": 1}

    def test_a_run_stops_after_five_failures(self, project):
        tests = '@pytest.mark.full\n@pytest.mark.parametrize("n", range(40))\ndef test_a(n): assert False'
        project.write("tests/test_a.py", HEADER + tests)
        assert "== Not run\n" in project.run(status=1)
        assert 5 <= project.functions_that_ran()["a"] < 40

    def test_a_long_run_that_joins_the_queue_is_drawn_only_after_a_change_and_runs_for_a_release(self, project):
        project.write("tests/ci/long_runs.toml", LONG_RUNS + "joins_main_queue = true")
        project.commit()
        project.run(status=0)
        assert "test_rare_long" in project.tests_that_ran()
        project.run(status=0)
        assert "test_rare_long" not in project.tests_that_ran()
        project.run("--release", status=0)
        assert "test_rare_long" in project.tests_that_ran()

        subprocess.run([sys.executable, "-m", "tests.ci.costs"], cwd=project.root, check=True)
        costs = json.loads((project.root / "tests/ci/costs.json").read_text())
        assert list(costs) == ["tests/test_rare.py::test_rare_long"]

    def test_a_skip_fails_unless_it_is_declared_for_this_host(self, project):
        project.write("tests/test_a.py", HEADER + 'def test_declared(): pytest.skip("needs a tape drive")')
        assert "1  needs a tape drive" in project.run("tests/test_a.py", status=0)

        project.write("tests/test_b.py", HEADER + 'def test_of_other_host(): pytest.skip("needs root")')
        project.write("tests/test_c.py", HEADER + 'pytest.importorskip("absent")')
        project.write(
            "tests/test_d.py", HEADER + '@pytest.mark.xfail(run=False, reason="hangs")\ndef test_not_run(): pass'
        )
        unexpected = project.run("tests", status=1).partition("not declared for this host")[2]
        assert "test_of_other_host: needs root" in unexpected
        assert "tests/test_c.py: could not import 'absent'" in unexpected
        assert "test_not_run: [NOTRUN] hangs" in unexpected
        assert "tape" not in unexpected

    def test_an_interrupted_run_names_what_is_left_and_resumes_without_retrying(self, project):
        tests = """
def test_fails_once(): assert os.path.exists("resumed.log")
def test_waits():
    while not os.path.exists("resumed.log"): time.sleep(0.05)
"""
        project.write("tests/test_a.py", HEADER + tests)
        results = project.root / ".ci/last-run/results.jsonl"
        process = project.start("tests/test_a.py")
        deadline = time.monotonic() + 300
        while not (results.exists() and "test_fails_once" in results.read_text()):
            assert time.monotonic() < deadline and process.poll() is None, project.tests_that_ran()
            time.sleep(0.05)
        process.send_signal(signal.SIGTERM)
        output, _ = process.communicate(timeout=300)
        assert process.returncode == 1
        assert "== Not run\nthe queue `main`\n1 of tests/test_a.py\n" in output

        project.write("resumed.log", "")
        output = project.run("--resume", status=1)
        assert project.tests_that_ran() == ["test_waits"]
        assert "== Failed\ntests/test_a.py::test_fails_once\n" in output

        project.write("rare.txt", "changed")
        assert "files have changed" in project.run("--resume", status=2)

    def test_a_report_counts_even_if_another_process_has_made_it(self, project):
        conftest = """
import pytest
def pytest_runtest_protocol(item):
    outcome = item.name.removeprefix("test_")
    reason = ("test_a.py", 1, "Skipped: elsewhere")
    report = pytest.TestReport(item.nodeid, item.location, {}, outcome, reason, "call")
    item.ihook.pytest_runtest_logreport(report=report)
    return True
"""
        project.write("tests/conftest.py", conftest)
        project.write("tests/test_a.py", "def test_skipped(): pass\ndef test_failed(): pass")
        output = project.run("tests/test_a.py", status=1)
        assert "tests/test_a.py::test_skipped: elsewhere" in output
        assert "== Failed\ntests/test_a.py::test_failed\n" in output

    def test_a_test_that_crashes_its_worker_has_failed_and_the_others_run_once(self, project):
        tests = """
@pytest.mark.parametrize("n", range(24))
def test_a(n):
    if n == 3: os._exit(1)
    time.sleep(0.3)
"""
        project.write("tests/test_a.py", HEADER + tests)
        output = project.run("tests/test_a.py", status=1)
        assert "== Failed\ntests/test_a.py::test_a[3]\n" in output
        assert project.tests_that_ran() == sorted(f"test_a[{n}]" for n in range(24))

    def test_a_queue_without_a_test_fails(self, project):
        assert "== Selected no test" in project.run("tests/test_rare.py::test_rare_long", status=1)

    def test_a_release_fails_if_a_file_changes_during_its_run(self, project):
        project.write("tests/ci/long_runs.toml", "")
        project.write("tests/test_a.py", 'def test_edits(): open("rare.txt", "w").close()')
        assert "Files have changed during the run" in project.run("--release", status=1)

    def test_a_long_run_is_due_until_it_has_passed_on_its_inputs(self, project):
        assert "are due: rare" in project.run("--release", status=1)
        assert "test_rare_long" not in project.tests_that_ran()

        assert "are due" not in project.run("--long", "due", status=0)
        assert project.tests_that_ran() == ["test_rare_long", "test_rare_quick"]
        project.write("unrelated.txt", "")
        assert project.run("--long", "due", status=0) == "No long run is due.\n"

        project.write("rare.txt", "broken")
        assert "are due: rare" in project.run("--long", "due", status=1)
