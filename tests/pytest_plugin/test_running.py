"""The plugin runs a test on a cluster: in the simulator, exactly again; on real processes; beside other plugins."""

from __future__ import annotations

import shutil

import pytest
from tests.pytest_plugin.conftest import SCOPED, RunTests, Suite, SuiteResult

from seatrial.harness.environments.local.netns.client import unavailable as without_namespaces

pytest_plugins = ["pytester"]
pytestmark = pytest.mark.slow

# The first example of the documentation, to the letter.
EXAMPLE = """
async def test_majority_keeps_serving(cluster):                 # 3 nodes; @pytest.mark.cluster(nodes=5, system="etcd", …) for others
    leader = await cluster.wait_for_leader(timeout=5)
    async with cluster.partition([leader], cluster.others(leader)):
        new = await cluster.wait_for_leader(timeout=5, among=cluster.others(leader))
        await cluster.kv.put("x", 1, via=new)
    await cluster.wait_for_consensus(timeout=5)
    assert await cluster.kv.get("x") == 1
"""  # noqa: E501

FIXTURES = """
import asyncio
import warnings
import pytest

@pytest.fixture
async def leader(cluster):
    yield await cluster.wait_for_leader()
    assert await cluster.kv.get("last") == "written by the test"

@pytest.fixture
async def slept():
    await asyncio.sleep(0.1)
    return True

@pytest.fixture(scope="module")
def shared():
    yield []

@pytest.fixture
def cluster(cluster):
    cluster.is_made_of_ours = True
    return cluster

class TestGroup:
    @pytest.mark.cluster(nodes=2)
    @pytest.mark.parametrize("number", [1, 2])
    async def test_fixtures(self, cluster, leader, slept, shared, number, tmp_path, history, check, free_port):
        assert leader in cluster.nodes and len(cluster.nodes) == 2 and slept and cluster.is_made_of_ours
        (tmp_path / "notes").write_text("a test may write its own files")
        with history.record("write", key="mine", value=1) as op:
            op.ok()
        await cluster.kv.put("last", "written by the test")
        check("linearizability")
        assert free_port() != free_port()

def test_synchronous(cluster):
    warnings.warn("said by a test")
    assert cluster.nodes == (1, 2, 3)

def test_ordinary(shared):
    assert shared == []
"""

TEARDOWN = """
import pytest

@pytest.fixture(scope="module")
def broken():
    yield
    raise RuntimeError("the module's own")

def test_ordinary(broken):
    pass

def test_simulated(cluster):
    pass
"""

SPLIT = """
import pytest

@pytest.mark.cluster(nodes=4)
async def test_half_is_no_majority(cluster):
    async with cluster.partition([1, 2], [3, 4]):
        with pytest.raises(Exception):
            await cluster.wait_for_leader(timeout=3)
"""

COLLEAGUES = """
import asyncio, pytest

@pytest.mark.asyncio
async def test_of_pytest_asyncio():
    assert type(asyncio.get_running_loop()).__module__.split(".")[0] in ("asyncio", "uvloop")

@pytest.mark.anyio
async def test_of_anyio(anyio_backend_name):
    assert anyio_backend_name == "asyncio"

@pytest.fixture
def anyio_backend():
    return "asyncio"

@pytest.fixture
async def led(cluster):
    yield await cluster.wait_for_leader()

@pytest.mark.cluster(nodes=1)
async def test_of_ours(cluster, led):
    assert (type(asyncio.get_running_loop()).__name__ == "SimLoop") == (cluster.env == "sim")
"""


@pytest.mark.full
def test_the_example_passes_on_real_processes_and_parallel_tests_do_not_collide(run_tests: RunTests) -> None:
    twice = EXAMPLE.replace("async def", 'import pytest\n@pytest.mark.parametrize("n", [1, 2])\nasync def')
    twice = twice.replace("(cluster):", "(cluster, n):")
    run_tests(twice, "--cluster-env=local", "-n", "2").assert_outcomes(passed=2)


@pytest.mark.external
def test_the_example_passes_on_etcd(run_tests: RunTests) -> None:
    if shutil.which("etcd") is None:
        pytest.skip("there is no etcd on the PATH")
    run_tests(EXAMPLE, "--cluster-env=local", "--cluster-system=etcd").assert_outcomes(passed=1)


@pytest.fixture(scope="module")
def suite(tmp_path_factory: pytest.TempPathFactory) -> Suite:
    two = EXAMPLE + EXAMPLE.replace("test_majority", "test_again_majority")
    sources = {"test_fixtures": FIXTURES, "test_scoped": SCOPED, "test_split": SPLIT, "test_teardown": TEARDOWN}
    return Suite(tmp_path_factory, test_example=two, **sources)


@pytest.fixture(scope="module")
def simulated(suite: Suite) -> SuiteResult:
    return suite.run("--cluster-env=sim", "--cluster-seed=7")


@pytest.mark.full
def test_fixtures_and_ordinary_tests_work_beside_it(simulated: SuiteResult) -> None:
    assert simulated.outcomes("test_fixtures") == {"PASSED": 4}
    simulated.stdout.fnmatch_lines(["*test_fixtures.py:*UserWarning: said by a test", "* 1 warning,*"])


@pytest.mark.full
def test_a_failing_teardown_before_a_simulated_test_is_an_error_of_its_own(simulated: SuiteResult) -> None:
    assert simulated.outcomes("test_teardown") == {"PASSED": 2, "ERROR": 1}
    simulated.stdout.fnmatch_lines(["*RuntimeError: the module's own"])


@pytest.mark.full
def test_in_the_simulator_each_test_has_its_own_cluster_whatever_its_scope(simulated: SuiteResult) -> None:
    assert simulated.outcomes("test_scoped") == {"PASSED": 2}


@pytest.mark.full
def test_the_example_passes_in_the_simulator_and_a_run_is_decided_by_file_test_and_seed(
    suite: Suite, simulated: SuiteResult
) -> None:
    assert simulated.outcomes("test_example") == {"PASSED": 2}
    alone = suite.run("--cluster-env=sim", "--cluster-seed=7", "-k", "test_again", "-vv", "-n", "1")
    assert alone.outcomes("test_example") == {"PASSED": 1}
    first, second = (run.properties["test_again_majority_keeps_serving"]["trace"] for run in (simulated, alone))
    assert first == second


@pytest.mark.full
def test_a_planted_bug_is_in_the_nodes_and_in_the_replay_command(suite: Suite, simulated: SuiteResult) -> None:
    assert simulated.outcomes("test_split") == {"PASSED": 1}
    planted = suite.run("--cluster-mutant=half-is-a-majority", "test_split.py")
    assert planted.outcomes("test_split") == {"FAILED": 1}
    planted.stdout.fnmatch_lines(["replay with: pytest --cluster-env=sim*--cluster-mutant=half-is-a-majority*"])


@pytest.mark.full
def test_fixtures_work_on_real_processes(run_tests: RunTests) -> None:
    run_tests(FIXTURES, "--cluster-env=local", "-k", "fixtures and 1").assert_outcomes(passed=1, deselected=3)


@pytest.mark.full
@pytest.mark.parametrize(("environment", "mode"), [("sim", "auto"), ("local", "strict")])
def test_other_plugins_for_coroutines_keep_their_tests_and_lose_ours(
    run_tests: RunTests, environment: str, mode: str
) -> None:
    run_tests(
        COLLEAGUES, f"--cluster-env={environment}", "--strict-markers", f"--asyncio-mode={mode}", plain=False
    ).assert_outcomes(passed=3)


@pytest.mark.full
def test_a_plugin_that_takes_every_coroutine_loses_ours(run_tests: RunTests) -> None:
    of_anyio = COLLEAGUES.replace("@pytest.mark.asyncio", "@pytest.mark.anyio")
    run_tests(of_anyio, "--cluster-env=sim", "--anyio-mode=auto", "-p", "no:asyncio", plain=False).assert_outcomes(
        passed=3
    )


GIVEN = """
import pytest
from hypothesis import given, settings, strategies as st

pytestmark = pytest.mark.cluster(nodes=1)

@pytest.fixture
async def untouched(cluster, tmp_path):
    (tmp_path / "notes").write_text("")
    assert await cluster.kv.get("x") is None
    yield
    assert await cluster.kv.get("x") != "wrong"

class TestGiven:
    @pytest.mark.parametrize("again", [False, True])
    @settings(max_examples=4)
    @given(value=st.integers(), data=st.data())
    async def test_each_example_has_a_cluster(self, cluster, untouched, value, data, again):
        await cluster.kv.put("x", value)
        print("seen", again, value, data.draw(st.integers(0, 1000)), cluster.records.now_ns())

@settings(max_examples=2)
@given(st.just("wrong"))
async def test_fails(cluster, untouched, value):
    await cluster.kv.put("x", value)
"""


@pytest.mark.full
def test_hypothesis_has_a_cluster_for_each_example_and_the_seed_decides_them(run_tests: RunTests) -> None:
    result = run_tests(GIVEN, "--cluster-env=sim", "--cluster-seed=7", "-rP")
    result.assert_outcomes(passed=2, failed=1)
    result.stdout.fnmatch_lines(["*assert 'wrong' != 'wrong'*", "*value='wrong',*"])
    seen = [line.split()[1:] for line in result.outlines if line.startswith("seen")]
    first, second = ([rest for which, *rest in seen if which == again] for again in ("False", "True"))
    assert first == second
    assert len(first) == 4
    assert len({now for *_, now in first}) == 1, "a cluster is older than the others"


@pytest.mark.full
@pytest.mark.skipif(without_namespaces() is not None, reason=str(without_namespaces()))
def test_a_test_runs_where_packets_can_be_lost_by_its_own_mark_or_as_the_command_line_says(
    run_tests: RunTests,
) -> None:
    said = run_tests(
        EXAMPLE
        + """
import pytest

@pytest.mark.environments("netns")
async def test_packets(cluster):
    links = cluster.all_links()
    async with cluster.packet_loss(links, percent=10) as lost, cluster.packet_duplication(links, percent=10) as twice:
        for number in range(20):
            await cluster.kv.put("x", number)
    assert lost.evidence["packets_lost"] and twice.evidence["packets_duplicated"]
    assert {"packet-loss", "packet-duplication"} <= {event.fault for event in cluster.records.faults}

@pytest.mark.environments("sim")
async def test_simulated(cluster):
    pass
""",
        "--cluster-env=netns",
        "-rs",
    )
    said.assert_outcomes(passed=2, skipped=1)
    said.stdout.fnmatch_lines(["*this test requires the environment sim, not netns"])
