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


LATER_FAULTS = """
import pytest

pytestmark = pytest.mark.cluster(nodes=1, system="s.toml")
shared = pytest.mark.cluster(scope="module")

async def overwrite(cluster, key):
    await cluster.kv.put(key, 1)
    await cluster.kill(1)
    await cluster.start_all()
    await cluster.kv.put(key, 2)

async def test_checked_traffic_fails(cluster):
    async with cluster.traffic() as traffic:
        await traffic.progress(10)
    await traffic.assert_valid()
    await cluster.restart(1)

@pytest.mark.cluster(system="eventual.toml")
async def test_weak_consistency_fails(cluster):
    await overwrite(cluster, "x")

@pytest.mark.cluster(system="memory.toml")
async def test_declared_loss_passes(cluster):
    await overwrite(cluster, "x")

@shared
async def test_unchecked_passes(cluster):
    cluster.unchecked("*")
    await overwrite(cluster, "x")

@shared
async def test_next_test_fails(cluster):
    await overwrite(cluster, "y")
"""


def test_only_a_declaration_excuses_a_loss_after_a_fault(run_tests, pytester):
    system = (pytester.path / python_store(pytester.path, REFUSING_STORE)).read_text()
    (pytester.path / "eventual.toml").write_text(f'{system}client.consistency = "eventual"')
    (pytester.path / "memory.toml").write_text(f"{system}survives_on_all_nodes = []")
    result = run_tests(LATER_FAULTS, "--cluster-env=local")
    result.assert_outcomes(passed=2, failed=3)
    result.stdout.no_fnmatch_line("FAILED *_passes*")
    result.stdout.no_fnmatch_line("verdict: UNKNOWN*")
