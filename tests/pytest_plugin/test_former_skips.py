"""A test that 0.7.0 skipped on a user's system fails only under the edition 0.8, or with clear evidence of a bug."""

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

async def test_text(cluster):
    await cluster.kv.put("x", "hello")

async def test_members(cluster):
    await cluster.members.add()
    assert len(cluster.nodes) == 7

async def test_without_such_a_call(cluster):
    assert len(cluster.nodes) == 7

@pytest.fixture
async def filled(cluster):
    await cluster.kv.put("x", 1)

async def test_with_a_call_in_a_fixture(cluster, filled):
    assert len(cluster.nodes) == 7

async def test_lost_write(cluster):
    await cluster.kv.put("x", 1)
    await cluster.kill(1)
    (cluster.addresses(1).directory / "log").unlink()
    await cluster.start(1)
    assert await cluster.kv.get("x") == 1

async def test_crash(cluster):
    await cluster.kv.put("x", 13, retries=False)

@pytest.mark.cluster(nodes=1, scope="module")
class TestShared:
    async def test_grows(self, cluster):
        await cluster.members.add()

    async def test_after_that(self, cluster):
        assert len(cluster.nodes) == 1

    async def test_on_a_new_cluster(self, cluster):
        assert len(cluster.nodes) == 1
"""
OUTCOMES = {
    "test_passes": "PASSED",
    "test_text": "SKIPPED",
    "test_members": "SKIPPED",
    "test_without_such_a_call": "FAILED",
    "test_with_a_call_in_a_fixture": "FAILED",
    "test_lost_write": "FAILED",
    "test_crash": "FAILED",
    "test_grows": "PASSED",
    "test_after_that": "SKIPPED",
    "test_on_a_new_cluster": "PASSED",
}
OPTIONS = ("--cluster-env=local", "--cluster-system=till.toml", "-v", "-W", "error::pytest.PytestWarning")
pytest_plugins = ["pytester"]
pytestmark = pytest.mark.full


@pytest.fixture(autouse=True)
def store(pytester):
    shutil.copy(CORPUS / "till.toml", pytester.path)
    source = (CORPUS / "till.py").read_text()
    crash = "        if number == 13:\n            os.abort()\n        data[path] = number\n"
    (pytester.path / "till.py").write_text(source.replace("        data[path] = number\n", crash))


def test_without_the_edition_only_clear_evidence_fails_such_a_test(run_tests):
    result = run_tests(TESTS, *OPTIONS)
    result.stdout.fnmatch_lines([f"*::{name} {outcome}*" for name, outcome in OUTCOMES.items()])
    warning = '*test_text was skipped, because it failed after a call of cluster.kv; *add edition = "0.9" to*'
    result.stdout.fnmatch_lines([warning, "*only numbers*"])
    last_lines = ["*= seatrial =*", "*has no edition*", '*::test_text failed, but counts as skipped; *edition = "0.9"*']
    result.stdout.fnmatch_lines(last_lines)
    assert result.stdout.str().count("has no edition") == 1


def test_a_skip_and_the_notice_arrive_from_under_the_engine(engine, run_tests, pytester):
    source = "import pytest\n@pytest.mark.cluster(nodes=1)\nasync def test_it(cluster):\n    pytest.skip('my reason')"
    result = run_tests(source, "--cluster-env=exact", "--cluster-system=till.toml", "-rs", "--junitxml=report.xml")
    result.assert_outcomes(skipped=1)
    result.stdout.fnmatch_lines(["*has no edition*", "SKIPPED*my reason"])
    assert 'message="my reason"' in (pytester.path / "report.xml").read_text()


def test_under_the_edition_it_fails(run_tests, pytester):
    (pytester.path / "till.toml").write_text('edition = "0.8"\n' + (CORPUS / "till.toml").read_text())
    run_tests(TESTS, *OPTIONS, "-k", "test_text").assert_outcomes(failed=1)


def test_a_crash_counts_if_the_client_notices_it_before_the_node_has_exited(run_tests, pytester):
    program = pytester.path / "till.py"
    slow_crash = "os.closerange(3, 256); os.execlp('sh', 'sh', '-c', 'sleep 0.2; kill -ABRT $$')"
    program.write_text(program.read_text().replace("os.abort()", slow_crash))
    result = run_tests(TESTS, *OPTIONS, "-k", "test_crash")
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["*node 1*SIGABRT*"])
