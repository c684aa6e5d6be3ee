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
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from seatrial.scenario import ScenarioCluster

# The hooks need pytest 7 and pluggy 1.2. With older versions, only the tests that use `cluster` fail.
_IS_SUPPORTED = hasattr(pytest, "StashKey") and "wrapper" in inspect.signature(pytest.hookimpl).parameters
pytest_plugins = ["seatrial.pytest_plugin.hooks"] if _IS_SUPPORTED else []
MARKS = (
    "cluster(nodes=3, system='own', version=None, options={}, boot=True, timeout=60, needs=[], scope='function'): "
    "configure the test's cluster",
    "environments(*names, reason=None): skip the test outside these environments ('sim', 'local', 'netns', 'exact')",
    "real(): a simulated test that should also run on real processes (`-m real --cluster-env=local`)",
)


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("seatrial", "clusters under test (seatrial)")
    add = group.addoption
    add(
        "--cluster-env",
        choices=("sim", "local", "netns", "exact"),
        help=(
            "run clusters simulated (sim), as real processes (local), in network namespaces (netns) or with exact "
            "replay (exact) (default: the first environment that each test supports)"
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
