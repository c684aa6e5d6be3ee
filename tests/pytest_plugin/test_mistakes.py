"""What a test forgot, or cannot have, is told with its line and with what to write; nothing passes silently."""

from __future__ import annotations

import pytest
from tests.pytest_plugin.conftest import RunTests

pytest_plugins = ["pytester"]
pytestmark = pytest.mark.slow

FORGOTTEN = """
import warnings
import pytest

pytestmark = pytest.mark.cluster(nodes=1, boot=False)

async def test_forgets(cluster):
    cluster.kv.put("x", 1)

def test_is_synchronous(cluster):
    value = cluster.kv.get("x")

@pytest.fixture
def written(cluster):
    cluster.kv.put("x", 2)

async def test_has_a_fixture_that_forgets(written):
    pass

async def test_fails_for_it(cluster):
    cluster.kv.put("x", 3)
    raise KeyError("x")

@pytest.mark.filterwarnings("ignore:coroutine")
async def test_does_it_on_purpose(cluster):
    cluster.kv.put("x", 4)

async def test_expects_it(cluster):
    with pytest.warns(RuntimeWarning, match="never awaited"):
        cluster.kv.put("x", 5)

async def test_forgets_nothing(cluster):
    assert not cluster.running()

async def test_warns(cluster):
    warnings.warn("taken for an error by one of the filters", UserWarning)
"""


@pytest.mark.full
@pytest.mark.parametrize("filters", ["error", "ignore"])
def test_a_forgotten_await_fails_with_its_line_whatever_is_done_with_warnings(
    run_tests: RunTests, pytester: pytest.Pytester, filters: str
) -> None:
    """A simulated process imports more than a pytest that begins, of which pytest warns: with `error` nothing ran."""
    pytester.makeini(f"[pytest]\nfilterwarnings = {filters}\n")
    result = run_tests(FORGOTTEN, "--cluster-env=sim")
    fails = filters == "error"  # what warns
    result.assert_outcomes(failed=3 + fails, errors=1, passed=4 - fails)
    result.stdout.fnmatch_lines(
        [
            """coroutine 'KeyValue.put' was never awaited, test_it.py:14: cluster.kv.put("x", 2)""",
            """coroutine 'KeyValue.put' was never awaited, test_it.py:7: cluster.kv.put("x", 1)""",
            "*write `await` before the call",
            """coroutine 'KeyValue.get' was never awaited, test_it.py:10: value = cluster.kv.get("x")""",
            "*write `await` before the call, and `async def test_is_synchronous`",
            "E*KeyError*",
            """E*coroutine 'KeyValue.put' was never awaited, test_it.py:20: cluster.kv.put("x", 3)""",
        ]
    )


RERUN = """
import os, signal
import pytest

pytestmark = pytest.mark.cluster(nodes=1, boot=False)

@pytest.mark.flaky(reruns=2)
async def test_needs_an_even_seed(cluster):
    assert cluster.seed % 2 == 0

@pytest.mark.flaky(reruns=2, only_rerun="OSError")
async def test_raises_another_error(cluster):
    raise KeyError("x")

def test_is_killed(cluster):
    os.kill(os.getpid(), signal.SIGKILL)

def test_finds_the_disk_full(cluster):
    raise OSError(28, "No space left on device")
"""


@pytest.mark.full
def test_pytest_rerunfailures_reruns_with_the_next_seed_and_what_is_no_claim_is_unknown(run_tests: RunTests) -> None:
    result = run_tests(RERUN, "--cluster-seed=7", "--cluster-env=sim")
    assert result.parseoutcomes() == {"passed": 1, "failed": 2, "errors": 1, "rerun": 1}
    result.stdout.fnmatch_lines_random(
        [
            "*the process was killed by SIGKILL",
            "verdict: UNKNOWN: the simulation failed, so the system was not checked",
            "verdict: UNKNOWN: the test did not finish: KeyError: 'x'",
            "verdict: UNKNOWN: this host's disk is full",
        ]
    )


KEPT = """
import pytest

@pytest.mark.cluster(nodes=1, boot=False)
def test_fails_in_the_simulator(cluster):
    assert cluster.env != "sim"
"""


@pytest.mark.full
def test_what_a_failure_left_is_not_removed_by_a_run_in_another_environment(
    run_tests: RunTests, pytester: pytest.Pytester
) -> None:
    run_tests(KEPT, "--cluster-env=sim").assert_outcomes(failed=1)
    run_tests("", "--cluster-env=local").assert_outcomes(passed=1)
    (left,) = (pytester.path / ".seatrial").iterdir()
    assert (left / "report.html").exists()


REAL = """
import socket, threading, unittest
import pytest
from confluent_kafka import Producer

pytestmark = pytest.mark.cluster(nodes=1)

async def test_has_a_client_with_threads(cluster):
    Producer({"bootstrap.servers": "node-1:9092"}).flush()

async def test_waits_for_a_lock(cluster):
    lock = threading.Lock()
    lock.acquire()
    lock.acquire()

def test_runs_beside_the_simulation(cluster):
    raise socket.gaierror(socket.EAI_NONAME, "no such name: node-1")

async def test_stops_for_a_debugger(cluster):
    breakpoint()

class TestOfUnittest(unittest.TestCase):
    @pytest.fixture(autouse=True)
    def _cluster(self, cluster):
        self.cluster = cluster

    def setUp(self):
        self.value = 7

    async def test_is_set_up(self):
        await self.cluster.kv.put("x", self.value)

class TestWithALoop(unittest.IsolatedAsyncioTestCase):
    _cluster = TestOfUnittest._cluster

    async def test_has_a_loop_of_its_own(self):
        pass

async def test_computes(cluster):
    assert sum(number * number for number in range(100)) == 328350
"""


@pytest.mark.full
def test_what_needs_real_threads_or_sockets_is_told_at_once_with_where_it_can_run(run_tests: RunTests) -> None:
    result = run_tests(REAL, "--cluster-env=sim", "--pdb")
    result.assert_outcomes(failed=5, passed=2)
    result.stdout.fnmatch_lines_random(
        [
            "E*SimEscape: *confluent-kafka uses real threads and sockets*",
            "E*need real processes: pytest --cluster-env=local",
            "the test is blocked on a real thread, *: pytest --cluster-env=local",
            "*in test_waits_for_a_lock",
            "E*write `async def`",
            "E*SimEscape: *cannot use a debugger*",
            "TestWithALoop runs its own event loop*: derive it from unittest.TestCase instead*",
        ]
    )
