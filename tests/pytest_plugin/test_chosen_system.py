"""The outcomes of tests on a user's system that `--cluster-system` has chosen."""

import shutil
from pathlib import Path

import pytest

CORPUS = Path(__file__).parents[1] / "released" / "corpus"
TESTS = """
import pytest

pytestmark = pytest.mark.cluster(nodes=1)

async def test_passes(cluster):
    await cluster.kv.put("x", 1)
    assert await cluster.kv.get("x") == 1

async def test_fails(cluster):
    await cluster.kv.put("x", 1)
    assert await cluster.kv.get("x") == 2
"""
pytest_plugins = ["pytester"]
pytestmark = pytest.mark.full


@pytest.fixture(autouse=True)
def store(pytester):
    for name in ("till.toml", "till.py"):
        shutil.copy(CORPUS / name, pytester.path)


def test_a_failure_after_a_request_is_not_turned_into_a_skip(run_tests):
    result = run_tests(TESTS, "--cluster-env=local", "--cluster-system=till.toml", "-v")
    result.assert_outcomes(passed=1, failed=1)
    result.stdout.fnmatch_lines(["*::test_fails FAILED*"])


def test_an_option_on_the_command_line_sets_a_key_unless_the_test_sets_it(run_tests):
    source = """
import pytest

@pytest.mark.cluster(nodes=1, options={"busy_polling": False})
async def test_it(cluster):
    assert (cluster.driver.majority_serves, cluster.driver.busy_polling) == (False, False)
"""
    options = ("--cluster-option=majority_serves=false", "--cluster-option=busy_polling=true")
    run_tests(source, "--cluster-env=local", "--cluster-system=till.toml", *options).assert_outcomes(passed=1)


def test_a_skip_and_a_warning_about_the_file_arrive_from_under_the_engine(engine, run_tests, pytester):
    system = pytester.path / "till.toml"
    system.write_text('start_timeout = "9999h"\n' + system.read_text())
    source = "import pytest\n@pytest.mark.cluster(nodes=1)\nasync def test_it(cluster):\n    pytest.skip('my reason')"
    result = run_tests(source, "--cluster-env=exact", "--cluster-system=till.toml", "-rs", "--junitxml=report.xml")
    result.assert_outcomes(skipped=1)
    result.stdout.fnmatch_lines(["*start_timeout is 417 days*", "SKIPPED*my reason"])
    assert 'message="my reason"' in (pytester.path / "report.xml").read_text()
