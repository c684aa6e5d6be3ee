"""The pytest plugin: its options, marks and fixtures, and the hooks that run the tests that use `cluster`.

    async def test_majority_keeps_serving(cluster):
        leader = await cluster.wait_for_leader(timeout=5)
        ...

The rest of Seatrial is imported only when the first such test is found, so other test runs pay nothing for the plugin.
Tests that do not use `cluster` are not affected.
"""

from __future__ import annotations

import sys
from collections.abc import Generator, Iterator
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from seatrial.pytest_plugin.runner import ClusterTestRunner  # noqa: F401 (used in the type of a stash key)
    from seatrial.scenario import ScenarioCluster

# The module search path at pytest's startup, before any conftest or test changed it.
_START_PATHS = tuple(sys.path)
MARKS = (
    "cluster(nodes=3, system='own', version=None, options={}, boot=True, timeout=60, needs=[], scope='function'): "
    "configure the test's cluster",
    "environments(*names, reason=None): skip the test outside these environments ('sim', 'local', 'netns')",
    "real(): a simulated test that should also run on real processes (`-m real --cluster-env=local`)",
)


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("seatrial", "clusters under test (seatrial)")
    add = group.addoption
    add(
        "--cluster-env",
        choices=("sim", "local", "netns"),
        help=(
            "run clusters simulated (sim), as real processes (local) or in network namespaces (netns) (default: "
            "the first environment that each test supports)"
        ),
    )
    add(
        "--cluster-system",
        metavar="NAME",
        help="the system to test: a name, FILE.toml or FILE.py:NAME (default: the system that each test specifies)",
    )
    add(
        "--cluster-seed",
        type=int,
        metavar="N",
        help="use this seed for every test (default: a separate seed for each test)",
    )
    add("--cluster-repeat", type=int, default=1, metavar="N", help="run each test up to N times, until a seed fails")
    add(
        "--flake-hunt",
        type=int,
        nargs="?",
        const=20,
        metavar="N",
        help="run each test with N seeds (default: 20) and print the pass rates",
    )
    add(
        "--cluster-mutant",
        metavar="NAME",
        help="apply this mutant, a deliberate bug, to every simulated node (see `seatrial docs mutants`)",
    )
    add("--cluster-keep", action="store_true", help="also keep the run directories of tests that passed")
    add(
        "--cluster-timeout",
        type=float,
        metavar="S",
        help="time limit for each test in seconds (default: the test's own timeout, or 60)",
    )
    add(
        "--cluster-real-timeout",
        type=float,
        default=120.0,
        metavar="S",
        help="real-time limit for each simulated test in seconds (default: 120)",
    )
    add(
        "--cluster-directory",
        metavar="DIR",
        help="parent directory of the run directories (default: .seatrial in pytest's root directory)",
    )
    parser.addini("cluster_pass_env", "environment variables to pass to simulated tests", "args", default=[])


def pytest_configure(config: pytest.Config) -> None:
    for mark in MARKS:
        config.addinivalue_line("markers", mark)
    if any(
        config.getoption(name) is not None for name in ("cluster_env", "cluster_system", "cluster_mutant", "flake_hunt")
    ):
        from seatrial.pytest_plugin.settings import settings_of

        settings_of(config)  # reject invalid options immediately


def pytest_unconfigure(config: pytest.Config) -> None:
    if _RUNNER in config.stash:
        config.stash[_RUNNER].close()


_RUNNER = pytest.StashKey["ClusterTestRunner"]()


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Attach the cluster settings to each test that uses `cluster`, or mark it as skipped."""
    ours = [item for item in items if isinstance(item, pytest.Function) and _uses_our_cluster(item)]
    if not ours or config.pluginmanager.has_plugin("seatrial-collector"):
        return
    from seatrial.pytest_plugin.settings import settings_of, wanted_by

    settings = settings_of(config)
    from seatrial.pytest_plugin.runner import WANTED, ClusterTestRunner

    shared = []
    for item in ours:
        wanted = wanted_by(item, settings)
        if wanted.skip is not None:
            item.add_marker(pytest.mark.skip(reason=wanted.skip))
        else:
            item.stash[WANTED] = wanted
            shared.append((item, wanted))
    if any(wanted.scope != "function" and wanted.environment != "sim" for _, wanted in shared):
        from seatrial.pytest_plugin.shared_cluster import share

        share(shared, _is_our_fixture)
    if _RUNNER not in config.stash:
        config.stash[_RUNNER] = ClusterTestRunner(config, settings, paths=list(_START_PATHS))


def _uses_our_cluster(item: pytest.Function) -> bool:
    """Return whether the test's `cluster` fixture is this plugin's or wraps it, rather than an unrelated one."""
    for definition in reversed(item._fixtureinfo.name2fixturedefs.get("cluster", ())):
        if _is_our_fixture(definition):
            return True
        if "cluster" not in definition.argnames:
            return False
    return False


def _is_our_fixture(definition: Any) -> bool:
    return bool(definition.func.__module__ == __name__)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item, nextitem: pytest.Item | None) -> bool | None:
    conductor = item.config.stash.get(_RUNNER, None)
    if conductor is None:
        return None
    from seatrial.pytest_plugin.runner import WANTED

    if WANTED not in item.stash:
        return None
    conductor.run(item, nextitem)
    return True


@pytest.hookimpl(optionalhook=True, tryfirst=True)
def pytest_timeout_set_timer(item: pytest.Item, settings: Any) -> bool | None:
    """Store pytest-timeout's settings, so that `ClusterTestRunner` can apply them to each run of the test.

    Return True to stop pytest-timeout from starting its timer. That is done in the simulator's worker processes. It is
    also done in the main pytest process for a simulated test, because the timer would kill the main process.
    """
    if item.config.pluginmanager.has_plugin("seatrial-collector"):
        return True
    if _RUNNER not in item.config.stash:
        return None
    from seatrial.pytest_plugin.runner import TIMER, WANTED

    item.stash[TIMER] = settings
    return True if WANTED in item.stash and item.stash[WANTED].environment == "sim" else None


def _something_runs() -> bool:
    """Return whether this process has loaded the code that runs cluster tests.

    Simulated tests run in worker processes, so they alone do not make this true in the main pytest process.
    """
    return "seatrial.pytest_plugin.items" in sys.modules


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_fixture_setup(fixturedef: Any, request: Any) -> Generator[None, object, object]:
    if "cluster" not in request.fixturenames or not _something_runs():
        return (yield)
    from seatrial.pytest_plugin.items import make_fixture_synchronous

    undo = make_fixture_synchronous(fixturedef, request)
    try:
        return (yield)
    finally:
        undo()


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> Generator[None, object, object]:
    return (yield from _with_nothing_forgotten(item))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, object, object]:
    return (yield from _with_nothing_forgotten(item))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_teardown(item: pytest.Item) -> Generator[None, object, object]:
    return (yield from _with_nothing_forgotten(item))


def _with_nothing_forgotten(item: pytest.Item) -> Generator[None, object, object]:
    """Fail the setup, call or teardown of a cluster test if it created a coroutine and never awaited it."""
    if not _something_runs():
        return (yield)
    from seatrial.pytest_plugin.items import all_awaited

    with all_awaited(item):
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if _something_runs():
        from seatrial.pytest_plugin.items import RUNNING, complete

        if RUNNING in item.stash:
            complete(report, item, None if call.excinfo is None else call.excinfo.value)
    return report


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    if config.option.flake_hunt is None:
        return
    from seatrial.pytest_plugin.flakes import hunted_in, table

    reports = [report for name in ("passed", "failed", "error") for report in terminalreporter.stats.get(name, [])]
    runs = [report for report in reports if isinstance(report, pytest.TestReport)]  # excludes collection errors
    hunted = {report.nodeid: hunted_in(report.nodeid, report.user_properties) for report in runs}
    terminalreporter.section("flake hunt")
    for line in table(one for one in hunted.values() if one is not None):
        terminalreporter.write_line(line)


@pytest.fixture
def cluster(request: pytest.FixtureRequest) -> Iterator[ScenarioCluster]:
    """A cluster for this test, with three nodes unless `@pytest.mark.cluster(...)` specifies otherwise."""
    from seatrial.pytest_plugin.items import provide_executor

    for executor in provide_executor(request._pyfuncitem):
        yield executor.given


@pytest.fixture
def history(cluster: ScenarioCluster) -> Any:
    """A recorder for the test's own operations, which are checked with those of `cluster.kv` and `cluster.log`."""
    return cluster.history


@pytest.fixture
def check(cluster: ScenarioCluster) -> Any:
    """A function that runs the named checkers on the recorded history and fails the test on any anomaly."""
    return cluster.check


@pytest.fixture
def free_port() -> Iterator[Any]:
    """A function that returns an unused "host:port" address, which is reserved until the end of the test.

    Its optional argument is the preferred port number. The address may have a different port.
    """
    from seatrial.harness.cluster.ports import lease_addresses

    lease = lease_addresses()
    slots = iter(range(1, 100))
    try:
        yield lambda port=8000: lease.address(next(slots), port)
    finally:
        lease.close()
