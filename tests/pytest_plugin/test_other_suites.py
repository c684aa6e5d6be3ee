"""Installing Seatrial does not change a suite that does not use it."""

import pytest

pytest_plugins = ["pytester"]

RIVAL = """
import pytest

@pytest.fixture
def check():
    return "theirs"

@pytest.fixture
def free_port():
    return 1
"""
SUITE = """
import pytest

def test_unrelated(check, free_port, request):
    assert (check, free_port) == ("theirs", 1)
    assert "cluster" not in request.fixturenames

@pytest.mark.cluster(boot=False)
@pytest.mark.environments("local")
def test_ours(cluster, check):
    assert check != "theirs"
"""
OWN_OPTIONS = """
def pytest_addoption(parser):
    parser.addoption("--cluster-env", default="staging")
    parser.addoption("--cluster-seed", default="a node")
"""
READS_OPTIONS = """
def test_theirs(request):
    assert (request.config.getoption("--cluster-env"), request.config.option.cluster_seed) == ("{}", "a node")
"""
# pluggy 1.0 rejects the argument `wrapper`.
OLD_PLUGGY = """
import pytest

new = pytest.hookimpl
pytest.hookimpl = lambda function=None, tryfirst=False, trylast=False, optionalhook=False, hookwrapper=False: new(
    function, hookwrapper=hookwrapper
)
"""


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("order", [("rival", "seatrial"), ("seatrial", "rival")])
def test_another_plugin_keeps_its_fixtures_except_in_cluster_tests(order, pytester, run_tests, monkeypatch):
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    pytester.makepyfile(rival=RIVAL)
    run_tests(SUITE, *(f"-p{name}" for name in order)).assert_outcomes(passed=2)


@pytest.mark.slow
@pytest.mark.full
def test_with_an_old_pluggy_only_cluster_tests_fail(pytester, run_tests, monkeypatch):
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    pytester.makepyfile(old=OLD_PLUGGY)
    result = run_tests("def test_plain(): pass\ndef test_ours(cluster): pass", "-pold", "-pseatrial")
    result.assert_outcomes(passed=1, errors=1)
    result.stdout.fnmatch_lines(["*requires pytest 7 and pluggy 1.2*"])


@pytest.fixture
def run_here(pytester, monkeypatch):
    """Run pytest in this process, with no plugin but ours."""
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    return lambda *arguments: pytester.runpytest_inprocess("-pseatrial", *arguments)


def test_a_conftest_keeps_its_options(pytester, run_here):
    pytester.makepyfile(conftest=OWN_OPTIONS, test_it=READS_OPTIONS.format("production"))
    run_here("--cluster-env", "production").assert_outcomes(passed=1)


def test_a_conftest_that_is_loaded_during_collection_keeps_its_options(pytester, run_here):
    pytester.makepyfile(**{"e2e/conftest": OWN_OPTIONS, "e2e/test_it": READS_OPTIONS.format("staging")})
    run_here().assert_outcomes(passed=1)


def test_a_suite_that_uses_cluster_reports_the_collision(pytester, run_here):
    pytester.makepyfile(conftest=OWN_OPTIONS, test_it="def test_ours(cluster): pass")
    run_here().stderr.fnmatch_lines(["*also defines --cluster-env; rename it*"])


def test_the_value_of_our_option_does_not_hide_a_conftest(pytester, run_here):
    conftest = "def pytest_addoption(parser): parser.addoption('--mine')"
    pytester.makepyfile(**{"tests/conftest": conftest, "tests/test_it": "def test_plain(): pass"})
    pytester.mkdir("runs")
    run_here("--cluster-directory", "runs", "--mine=1").assert_outcomes(passed=1)


def test_the_options_exist_if_a_conftest_loads_the_plugin(pytester, run_here):
    pytester.makepyfile(conftest="pytest_plugins = ['seatrial.pytest_plugin']", test_it="def test_plain(): pass")
    pytester.runpytest_inprocess("--cluster-seed=1").assert_outcomes(passed=1)
