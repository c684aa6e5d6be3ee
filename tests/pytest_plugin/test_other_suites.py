"""Installing Seatrial does not change a suite that does not use it."""

import pytest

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
# pluggy 1.0 rejects the argument `wrapper`.
OLD_PLUGGY = """
import pytest

new = pytest.hookimpl
pytest.hookimpl = lambda function=None, tryfirst=False, trylast=False, optionalhook=False: new(function)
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
