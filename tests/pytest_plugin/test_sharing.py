"""One cluster for several tests, and ordinary functions that use it without `await`."""

from __future__ import annotations

import pytest
from tests.pytest_plugin.conftest import SCOPED, RunTests, line_after

pytest_plugins = ["pytester"]
pytestmark = pytest.mark.slow

SHARED = """
import os, signal, threading, time
import pytest

pytestmark = pytest.mark.cluster(scope="module")
served = []

@pytest.fixture(scope="module")
def application(cluster):
    served.append(cluster.bootstrap_servers)
    cluster.kv.put("of", "all")
    yield cluster.bootstrap_servers
    assert cluster.kv.get("of") == "all"

@pytest.fixture(scope="module")
async def asynchronous(cluster):
    yield await cluster.wait_for_leader()
    assert await cluster.kv.get("of") == "all"

@pytest.fixture
async def led(cluster):
    yield await cluster.wait_for_leader()

def test_is_an_ordinary_function(cluster, application, led):
    with cluster.feed("orders", count=50, rate=100):
        with cluster.inject("kill", led) as killed:
            assert killed.targets == (led,) and cluster.node_state(led).state == "down"
            time.sleep(0.3)
    assert len(cluster.log("orders").read()) == 50  # they were sent while the test slept
    cluster.kill(led)

async def test_finds_it_healed(cluster, application, asynchronous):
    assert len(cluster.running()) == 3
    async with cluster.isolate(2):
        await cluster.kv.put("x", 1, via=1 if cluster.node_state(1).state == "running" else 3, timeout=20)

def test_fails(cluster, application):
    assert cluster.kv.get("x") == 2

def test_has_traffic(cluster, application):
    assert served == [application]
    with cluster.traffic() as traffic:
        traffic.progress(10)
    worker = threading.Thread(target=cluster.kv.put, args=("x", 3))
    worker.start()
    worker.join()
    assert cluster.kv.get("x") == 3

def test_loses_a_node(cluster, application):
    os.kill(cluster.node_state(2).pid, signal.SIGKILL)
    while 2 in cluster.running():
        time.sleep(0.05)
    time.sleep(0.2)

def test_has_a_new_one(cluster, application):
    assert served == [served[0], application]
    assert cluster.kv.get("x") is None

@pytest.mark.cluster(nodes=1, scope="function")
def test_has_its_own(cluster):
    assert cluster.nodes == (1,) and cluster.kv.get("of") is None
"""


@pytest.mark.full
def test_one_cluster_serves_a_module_healed_and_judged_between_its_tests(
    run_tests: RunTests, pytester: pytest.Pytester
) -> None:
    result = run_tests(SHARED)
    result.assert_outcomes(passed=5, failed=2)
    result.stdout.fnmatch_lines(["*_ test_loses_a_node _*", "*node 2 was killed by SIGKILL from outside*"])
    replay = line_after(result, "replay with: pytest ")
    assert replay.startswith("--cluster-env=local --cluster-seed=") and "::test_" in replay
    left = {path.parent.name.split("-")[1] for path in (pytester.path / ".seatrial").glob("*/report.html")}
    assert left == {"test_fails", "test_loses_a_node"}


@pytest.mark.full
def test_real_processes_are_shared_within_a_known_scope(run_tests: RunTests) -> None:
    run_tests(SCOPED, "--cluster-env=local").assert_outcomes(passed=1, failed=1)
    wrong = run_tests(SCOPED.replace("session", "folder"))
    wrong.stderr.fnmatch_lines(["*a cluster's scope must be one of function, class, module, package, session"])


BLAMED = """
import json, pathlib, pytest

pytestmark = pytest.mark.cluster(scope="module", nodes=1)

def test_fails_before_its_check(cluster):
    with cluster.feed(lambda n: None, count=3):
        pass
    assert False

def test_feeds_again(cluster):
    with cluster.feed(lambda n: None, count=3):
        pass

def test_breaks_an_assertion(cluster):
    (file,) = pathlib.Path(".seatrial").glob("*/nodes/1/assertions/1.jsonl")
    fields = dict(assert_type="always", hit=True, must_hit=True, condition=False, message="planted")
    file.write_text(json.dumps({"antithesis_assert": fields}) + "\\n")

def test_is_not_blamed(cluster):
    pass
"""


@pytest.mark.full
def test_a_failure_on_a_shared_cluster_is_blamed_only_on_its_own_test(run_tests: RunTests) -> None:
    result = run_tests(BLAMED)
    result.assert_outcomes(passed=2, failed=2)
    result.stdout.fnmatch_lines(["*planted*", "FAILED *test_fails_before*", "FAILED *test_breaks_an_assertion*"])
