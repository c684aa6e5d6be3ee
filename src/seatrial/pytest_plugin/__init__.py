"""The pytest plugin: its options, marks and fixtures.

    async def test_majority_keeps_serving(cluster):
        leader = await cluster.wait_for_leader(timeout=5)
        ...

The rest of Seatrial is imported only when the first such test is found, so other test runs pay nothing for the plugin.
Tests that do not use `cluster` are not affected.
"""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from itertools import pairwise
from typing import TYPE_CHECKING, Any

import pytest

from seatrial.pytest_plugin.options import OPTIONS, add_options, collisions

if TYPE_CHECKING:
    from seatrial.scenario import ScenarioCluster

# The hooks need pytest 7 and pluggy 1.2. With older versions, only the tests that use `cluster` fail.
_IS_SUPPORTED = hasattr(pytest, "StashKey") and "wrapper" in inspect.signature(pytest.hookimpl).parameters
pytest_plugins = ["seatrial.pytest_plugin.hooks"] if _IS_SUPPORTED else []
MARKS = (
    "cluster(nodes=3, system='builtin', version=None, options={}, boot=True, timeout=60, needs=[], "
    "track_writes=True, scope='function'): configure the test's cluster",
    "environments(*names, reason=None): skip the test outside these environments ('sim', 'local', 'netns', 'exact')",
    "real(): a simulated test that should also run on real processes (`-m real --cluster-env=local`)",
)


def pytest_addoption(parser: pytest.Parser, pluginmanager: pytest.PytestPluginManager) -> None:
    parser.addini("cluster_pass_env", "environment variables to pass to simulated tests", "args", default=[])
    if (
        pluginmanager._conftest_plugins or pluginmanager._configured
    ):  # `pytest_plugins` named us, too late for the next hook
        add_options(parser)


@pytest.hookimpl(hookwrapper=True)
def pytest_load_initial_conftests(
    early_config: pytest.Config, parser: pytest.Parser, args: list[str]
) -> Iterator[None]:
    """Add our options after the conftests have added theirs."""
    paths = early_config.known_args_namespace.file_or_dir
    for name, value in pairwise(args):  # Until then, pytest mistakes their values for paths with conftests.
        if name in OPTIONS and name != "--cluster-keep" and value in paths:
            paths.remove(value)
    yield
    add_options(parser)


def pytest_configure(config: pytest.Config) -> None:
    for mark in MARKS:
        config.addinivalue_line("markers", mark)
    chosen = (
        config.getoption(name, None) for name in ("cluster_env", "cluster_system", "cluster_mutant", "flake_hunt")
    )
    if any(value is not None for value in chosen) and not collisions(config._parser):
        from seatrial.pytest_plugin.settings import check_options

        check_options(config)  # reject invalid options immediately


@pytest.fixture
def cluster(request: pytest.FixtureRequest) -> Iterator[ScenarioCluster]:
    """A cluster for this test, with three nodes unless `@pytest.mark.cluster(...)` specifies otherwise."""
    if not _IS_SUPPORTED:
        pytest.fail("Seatrial requires pytest 7 and pluggy 1.2 or later: pip install -U pytest pluggy", pytrace=False)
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
