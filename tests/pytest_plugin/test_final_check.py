"""The check at the end of a pytest test. tests/test_entry_points.py compares it with the other entry points."""

import pytest
from tests.scenario.control.stores import REFUSING_STORE, python_store

pytest_plugins = ["pytester"]
pytestmark = [pytest.mark.slow, pytest.mark.full]

# The store keeps its keys in memory.
TESTS = """
import pytest
from seatrial.scenario import CheckFailed

pytestmark = pytest.mark.cluster(nodes=1)

@pytest.fixture
async def killed(cluster):
    await cluster.kv.put("x", 1)
    async with cluster.inject("kill", 1):
        yield

async def test_overwritten_fails(cluster):
    await cluster.kv.put("x", 1)
    await cluster.restart(1)
    await cluster.kv.put("x", 2)

async def test_unchecked_passes(cluster):
    cluster.unchecked("x*")
    await cluster.kv.put("x", 1)
    await cluster.restart(1)

async def test_caught_passes(cluster):
    await cluster.kv.put("x", 1)
    await cluster.restart(1)
    await cluster.kv.get("x")
    with pytest.raises(CheckFailed):
        cluster.check()

async def test_fault_of_a_fixture_errs(cluster, killed):
    pass

@pytest.mark.cluster(track_writes=False)
async def test_untracked_fails(cluster):
    await cluster.power_failure()
"""


def test_a_test_ends_with_the_final_check_and_keeps_its_earlier_failure(run_tests, pytester):
    options = "--cluster-env=local", f"--cluster-system={python_store(pytester.path, REFUSING_STORE)}"
    result = run_tests(TESTS, *options)
    result.assert_outcomes(passed=3, failed=2, errors=1)
    result.stdout.fnmatch_lines(["*track_writes=True*", "FAILED *overwritten_fails*", "ERROR *fixture_errs*"])
    run_tests("", *options, "-k", "overwritten").assert_outcomes(failed=1)
    runs = pytester.path / ".seatrial"
    assert len([*runs.glob("*overwritten*/nodes/1/stderr.log"), *runs.glob("earlier/*/nodes/1/stderr.log")]) == 2
