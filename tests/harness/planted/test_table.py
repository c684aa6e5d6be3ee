"""Each planted bug gets its verdict from `run`, `check`, a search and pytest, and the sound stores pass them all."""

import json
import os
import re
from xml.etree import ElementTree

import pytest
from tests.harness.planted.table import HERE, ROWS
from tests.harness.planted.trials import assert_search, assert_verdict, write_trial

from seatrial.cli.parser import run_arguments
from seatrial.engine.execution import WORK_DIRECTORY, Settings
from seatrial.engine.template import templates
from seatrial.harness.drivers import registry
from seatrial.harness.environments.exact.launcher import HarnessLauncher
from seatrial.harness.environments.registry import EXACT
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.runners.exact.run import LEAN_START
from seatrial.pytest_plugin import exact_runner

pytestmark = pytest.mark.slow
QUICK = ("sound-lists",)  # It makes every live check. test_records.py judges the stored records of all rows.
PARTS = 3  # of the rows, each of which one pytest runs
STATUS = {"VALID": 0, "INVALID": 1, "UNKNOWN": 2}


@pytest.fixture(scope="module", autouse=True)
def _one_template():
    if reason := EXACT.unavailable():
        pytest.skip(reason)
    with templates.kept():
        yield


@pytest.fixture
def seatrial(capsys):
    """A function that runs a command and returns its verdict."""

    def verdict_of(*arguments):
        status = run_arguments([*map(str, arguments), "--json"])
        verdict = json.loads(capsys.readouterr().out)
        assert status == STATUS[verdict["validity"]], verdict
        return verdict

    return verdict_of


def rows():
    return [pytest.param(bug, marks=() if bug in QUICK else pytest.mark.full) for bug in ROWS]


@pytest.mark.parametrize("bug", rows())
@pytest.mark.sampled(4)
def test_run_check_and_a_search_give_the_verdict(bug, seatrial, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    row, run = ROWS[bug], RunDirectory(tmp_path / "run")
    ran = seatrial("run", write_trial(bug, tmp_path), "--out", run.root)
    assert_verdict(row, ran)

    checked = seatrial("check", run.root)
    assert (checked["validity"], checked.get("checkers")) == (row.validity, ran.get("checkers"))

    assert_search(row, run, ran)


def failures_in_pytest(bugs, directory):
    """Run these rows of scenarios.py, and return the text of each test's failure.

    `--cluster-env=exact` starts a pytest under the engine for each test. To save those starts, one runs all the tests.
    """
    tests = [f"{HERE}/scenarios.py::test_row[{bug}]" for bug in bugs]
    arguments = [str(WORK_DIRECTORY), *tests, "--cluster-env=exact", "--cluster-seed=1", "--junitxml=junit.xml"]
    arguments += ["-c", os.devnull, f"--rootdir={HERE}", "--noconftest", "-p", "no:cacheprovider", "--tb=short"]
    arguments += ["-p", "seatrial.pytest_plugin", f"--cluster-directory={WORK_DIRECTORY}"]
    driver = registry.by_name(f"{HERE}/driver.py:Store", None, {})
    compiled = {"modules": exact_runner.MODULES, "warm_up": exact_runner.LOAD_PLUGINS}
    launcher = HarnessLauncher(driver, json.dumps(arguments), **compiled, texts=[str(HERE)], recorded=None)
    variables = {exact_runner.INSIDE: "1", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    settings = Settings(seed=1, environment=variables, files_out=directory, until_ns=3600 * 10**9)
    output = []
    execution = launcher.execute(["-c", f"{LEAN_START}\n{exact_runner.START}"], settings, output.append)
    assert (directory / "junit.xml").exists(), execution.failure + b"".join(output).decode()
    failures = dict.fromkeys(bugs, "")
    cases = list(ElementTree.parse(directory / "junit.xml").iter("testcase"))
    assert {case.get("name") for case in cases} == {f"test_row[{bug}]" for bug in bugs}
    for case in cases:
        bug = case.get("name").removeprefix("test_row[").removesuffix("]")
        failures[bug] += "".join(outcome.get("message", "") for outcome in case)
    return failures


def is_expected(row, failure):
    return not failure if row.validity == "VALID" else re.search(row.in_pytest or row.shows, failure)


@pytest.mark.full
@pytest.mark.timeout(900)
@pytest.mark.parametrize("part", range(PARTS))
@pytest.mark.sampled(1)
def test_a_users_test_fails_with_the_bug(part, tmp_path):
    bugs = [bug for bug, row in ROWS.items() if row.in_pytest is not None][part::PARTS]
    failures = failures_in_pytest(bugs, tmp_path)
    assert not [f"{bug}: {failure!r}" for bug, failure in failures.items() if not is_expected(ROWS[bug], failure)]
