"""The hooks that run the tests that use `cluster`, and that leave all other tests alone."""

from __future__ import annotations

import sys
from collections.abc import Generator
from typing import TYPE_CHECKING, Any

import pytest

from seatrial.pytest_plugin.options import NOTICES, collisions, release_names

if TYPE_CHECKING:
    from seatrial.pytest_plugin.runner import ClusterTestRunner  # noqa: F401 (used in the type of a stash key)

# The module search path at pytest's startup, before any conftest or test changed it.
_START_PATHS = tuple(sys.path)
_RUNNER = pytest.StashKey["ClusterTestRunner"]()
_RIVALS = pytest.StashKey[list[Any]]()  # other plugins' fixtures that have the name of one of ours
FIXTURES = ("cluster", "history", "check", "free_port")


@pytest.hookimpl(trylast=True)
def pytest_sessionstart(session: pytest.Session) -> None:
    """Give way to others' options and fixtures of the same name. Otherwise the order of loading would decide."""
    release_names(session.config)
    manager: Any = session._fixturemanager
    find = manager.getfixturedefs
    root = session if pytest.version_tuple >= (8, 1) else ""
    rivals = session.config.stash[_RIVALS] = [
        definition
        for name in FIXTURES
        for definition in find(name, root) or ()
        if not _is_our_fixture(definition) and not str(definition.func.__module__).endswith("conftest")
    ]

    def ours_first(name: str, node: Any) -> Any:  # The last definition wins.
        found = find(name, node)
        return found and tuple(sorted(found, key=lambda definition: not _is_our_fixture(definition)))

    if rivals:
        manager.getfixturedefs = ours_first


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Give a test that uses our `cluster` our other fixtures too. Another plugin's `check` would check nothing."""
    rivals = metafunc.config.stash.get(_RIVALS, ())
    if rivals and _uses_our_cluster(metafunc.definition):
        found = metafunc._arg2fixturedefs
        for name in found.keys() & {"history", "check"}:
            found[name] = tuple(definition for definition in found[name] if definition not in rivals)


def pytest_unconfigure(config: pytest.Config) -> None:
    if _RUNNER in config.stash:
        config.stash[_RUNNER].close()


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Attach the cluster settings to each test that uses `cluster`, or mark it as skipped."""
    ours = [item for item in items if isinstance(item, pytest.Function) and _uses_our_cluster(item)]
    if not ours or config.pluginmanager.has_plugin("seatrial-collector"):
        return
    from seatrial.pytest_plugin.settings import check_options, wanted_by

    check_options(config)
    from seatrial.pytest_plugin.runner import WANTED, ClusterTestRunner

    shared = []
    for item in ours:
        wanted = wanted_by(item)
        if wanted.skip is not None:
            item.add_marker(pytest.mark.skip(reason=wanted.skip))
        else:
            item.stash[WANTED] = wanted
            shared.append((item, wanted))
    if any(wanted.scope != "function" and not wanted.runs_in.is_simulated for _, wanted in shared):
        from seatrial.pytest_plugin.shared_cluster import share

        share(shared, _is_our_fixture)
    if _RUNNER not in config.stash:
        config.stash[_RUNNER] = ClusterTestRunner(config, paths=list(_START_PATHS))


def _uses_our_cluster(item: pytest.Function) -> bool:
    """Return whether the test's `cluster` fixture is this plugin's or wraps it, rather than an unrelated one."""
    for definition in reversed(item._fixtureinfo.name2fixturedefs.get("cluster", ())):
        if _is_our_fixture(definition):
            return True
        if "cluster" not in definition.argnames:
            return False
    return False


def _is_our_fixture(definition: Any) -> bool:
    return bool(definition.func.__module__ == __package__)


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
    return True if WANTED in item.stash and item.stash[WANTED].runs_in.is_simulated else None


def _something_runs() -> bool:
    """Return whether this process has loaded the code that runs cluster tests.

    Simulated tests run in worker processes, so they alone do not make this true in the main pytest process.
    """
    return "seatrial.pytest_plugin.items" in sys.modules


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_fixture_setup(fixturedef: Any, request: Any) -> Generator[None, object, object]:
    if "cluster" not in request.fixturenames or not _something_runs():
        return (yield)
    from seatrial.pytest_plugin.items import made_synchronous

    with made_synchronous(fixturedef, request):
        return (yield)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def _with_nothing_forgotten(item: pytest.Item) -> Generator[None, object, object]:
    """Fail the setup, call or teardown of a cluster test if it created a coroutine and never awaited it."""
    if not _something_runs():
        return (yield)
    from seatrial.pytest_plugin.items import all_awaited

    with all_awaited(item):
        return (yield)


pytest_runtest_setup = pytest_runtest_call = pytest_runtest_teardown = _with_nothing_forgotten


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
    all_reports = (report for of_outcome in terminalreporter.stats.values() for report in of_outcome)
    if with_notices := [report for report in all_reports if hasattr(report, NOTICES)]:
        from seatrial.pytest_plugin import notices

        notices.show(terminalreporter, with_notices)
    if collisions(config._parser) or config.option.flake_hunt is None:
        return
    from seatrial.pytest_plugin.flakes import hunted_in, table

    reports = [report for name in ("passed", "failed", "error") for report in terminalreporter.stats.get(name, [])]
    runs = [report for report in reports if isinstance(report, pytest.TestReport)]  # excludes collection errors
    hunted = {report.nodeid: hunted_in(report.nodeid, report.user_properties) for report in runs}
    terminalreporter.section("flake hunt")
    for line in table(one for one in hunted.values() if one is not None):
        terminalreporter.write_line(line)
