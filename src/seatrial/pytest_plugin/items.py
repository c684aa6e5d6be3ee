"""One run of one test: its fixtures, its coroutine on the executor, and the artifacts of a failure.

This code runs in the main pytest process for real clusters, and in a fork for simulated tests.

Only tests that use the `cluster` fixture are affected. They and their async fixtures run on the executor's loop,
regardless of which other async plugins are installed or how those are configured.
"""

from __future__ import annotations

import functools
import inspect
import shutil
import unittest
import warnings
from collections.abc import AsyncGenerator, Callable, Generator, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from pathlib import Path
from typing import Any, Final

import pytest
from _pytest.runner import runtestprotocol

from seatrial.harness.cluster.errors import CannotRunHere
from seatrial.harness.drivers.notices import file_warnings_of
from seatrial.pytest_plugin import notices
from seatrial.pytest_plugin.artifacts import leave_behind
from seatrial.pytest_plugin.earlier_runs import make_room
from seatrial.pytest_plugin.executors import Executor, Running, TestDeadlineExceeded, open_executor
from seatrial.pytest_plugin.hang_detector import BESIDE, REAL
from seatrial.pytest_plugin.hypothesis_support import examples_anew, is_given
from seatrial.pytest_plugin.reruns import RAISED
from seatrial.pytest_plugin.settings import SCOPES, ClusterRequest
from seatrial.pytest_plugin.shared_cluster import SHARED, SharedCluster
from seatrial.pytest_plugin.unawaited import nothing_forgotten
from seatrial.scenario import NotSupported
from seatrial.scenario.final_check import notices_of
from seatrial.sim.sandbox import SimEscape
from seatrial.text.terminal import printable_line

FIXTURE_TIMEOUT_S: Final = 60.0


RUNNING: Final = pytest.StashKey[Running]()


def run_protocol(
    item: pytest.Item, nextitem: pytest.Item | None, *, wanted: ClusterRequest, directory: Path, keep: bool
) -> list[pytest.TestReport]:
    """Run a test's setup, call and teardown once, and return their pytest reports without logging them.

    The run's files are written to `directory`. They are deleted afterwards, unless the test failed or `keep` is set.
    """
    running = item.stash[RUNNING] = Running(wanted=wanted, directory=directory, keep=keep)
    shared = item.stash.get(SHARED, None)
    if shared is not None:
        item.setup = functools.partial(_set_up, item, running, shared)  # type: ignore[method-assign]
    properties = list(item.user_properties)
    item.runtest = functools.partial(_run_test, item, running)  # type: ignore[method-assign,arg-type]
    try:
        with _prepared(item, running):
            reports = runtestprotocol(item, log=False, nextitem=nextitem)
    finally:
        del item.stash[RUNNING]
        item.user_properties[:] = properties
    if not running.failed and not keep:
        shutil.rmtree(directory, ignore_errors=True)
    return reports


def _set_up(item: pytest.Item, running: Running, shared: SharedCluster) -> None:
    """Set up a test that shares its cluster with other tests. This is installed in place of `item.setup`.

    The shared cluster is prepared and reseeded before pytest's usual setup runs.
    """
    shared.set_up(item, running)
    if shared.executor is not None:
        running.executor = shared.executor
        shared.executor.cluster.draw_from(running.wanted.seed)
    type(item).setup(item)


def _prepared(item: pytest.Item, running: Running) -> AbstractContextManager[None]:
    """Return a context manager that gives each example of a Hypothesis test new fixtures, or else does nothing."""
    if not isinstance(item, pytest.Function) or not is_given(item):
        return nullcontext()

    def on_executor(function: Callable[..., Any]) -> Callable[..., Any]:
        is_asynchronous = inspect.iscoroutinefunction(function)
        call = _on_stage(function, running, running.wanted.timeout_s) if is_asynchronous else function

        def example(*arguments: Any, **named: Any) -> None:
            __tracebackhide__ = True
            call(*arguments, **named)
            _check_or_delay(running)

        return example

    return examples_anew(item, seed=running.wanted.seed, on_executor=on_executor)


def _check_or_delay(running: Running) -> None:
    """Make the final check now, or after the teardown of a fixture that keeps a fault active."""
    __tracebackhide__ = True
    assert running.executor is not None
    running.awaits_check = True
    if not running.executor.cluster._faults.open_blocks:
        running.check_at_end()


def _run_test(item: pytest.Function, running: Running) -> None:
    """Run the test in place of `item.runtest`. An async test runs on the cluster's event loop."""
    __tracebackhide__ = True
    function = item.obj
    executor = running.executor
    assert executor is not None, "another fixture named `cluster` hides Seatrial's; rename your fixture"
    running.unchecked_by_fixtures = len(executor.cluster.records.unchecked)
    if inspect.iscoroutinefunction(function):
        item.obj = _on_stage(function, running, running.wanted.timeout_s)
    else:
        executor.beside()
    try:
        if item.cls is not None and issubclass(item.cls, unittest.TestCase):
            _run_unittest(item)
        else:
            item.ihook.pytest_pyfunc_call(pyfuncitem=item)
    except NotSupported as refused:
        if running.wanted.system_chosen:
            pytest.skip(str(refused))
        raise
    except SimEscape as escaped:
        escaped.add_note(REAL)
        raise
    except Exception as error:
        if running.wanted.runs_in.is_simulated and item.obj is function and _is_of_the_system(error):
            error.add_note(BESIDE)
        raise
    finally:
        item.obj = function
    if not is_given(item):  # Each example has had its check.
        _check_or_delay(running)
    checks = executor.cluster.node_checks
    for problem in checks.warnings.values():
        _report_warning(item, printable_line(problem.describe()))
    for omission in checks.omissions():
        _report_warning(item, printable_line(omission.text))
    for text in checks.take_unmatched_filters():
        _report_warning(item, printable_line(text))
    for text in notices_of(executor.cluster):
        _report_warning(item, printable_line(text))
    checks.warnings.clear()
    checks.live_records.clear()


def _report_warning(item: pytest.Item, text: str) -> None:
    """Add a warning to pytest's summary. Unlike `item.warn`, this does not fail the test under `-W error`."""
    path, line, _ = item.location
    message = warnings.WarningMessage(pytest.PytestWarning(text), pytest.PytestWarning, path, (line or 0) + 1)
    recorded = {"warning_message": message, "when": "runtest", "nodeid": item.nodeid, "location": None}
    item.ihook.pytest_warning_recorded.call_historic(kwargs=recorded)


def _run_unittest(item: pytest.Function) -> None:
    """Run a `unittest.TestCase` method with its setUp and tearDown.

    The caller has already wrapped an async method in a synchronous function.
    """
    assert item.cls is not None
    if issubclass(item.cls, unittest.IsolatedAsyncioTestCase):
        message = f"{item.cls.__name__} runs its own event loop, which is not the cluster's"
        instead = "derive it from unittest.TestCase instead; tests that use a cluster may then be `async def`"
        pytest.fail(f"{message}: {instead}", pytrace=False)
    type(item).runtest(item)


def _is_of_the_system(error: BaseException | None) -> bool:
    """Return whether the error was caused by an OSError, such as a failed lookup or connection."""
    while error is not None and not isinstance(error, OSError):
        error = error.__cause__ or error.__context__
    return error is not None


def _on_stage(function: Callable[..., Any], running: Running, timeout_s: float) -> Callable[..., Any]:
    @functools.wraps(function)
    def on_executor(*arguments: Any, **named: Any) -> Any:
        __tracebackhide__ = True
        assert running.executor is not None
        try:
            return running.executor.run(lambda: function(*arguments, **named), timeout_s=timeout_s)
        except TestDeadlineExceeded as overdue:
            message = str(overdue)
        pytest.fail(message, pytrace=False)  # Omit the plugin's traceback. The message already has the test's stack.

    # Other plugins must see a synchronous function, not the coroutine function that it wraps.
    del on_executor.__wrapped__
    return on_executor


def all_awaited(item: pytest.Item) -> AbstractContextManager[None]:
    """Return a context that fails a test phase if a coroutine was created but never awaited."""
    if RUNNING not in item.stash:
        return nullcontext()
    assert isinstance(item, pytest.Function)
    name = item.function.__name__
    is_asynchronous = inspect.iscoroutinefunction(item.function)
    written = "write `await` before the call"
    return nothing_forgotten(written if is_asynchronous else f"{written}, and `async def {name}`")


def provide_executor(item: pytest.Item) -> Iterator[Executor]:
    """Start the cluster for the `cluster` fixture and yield its executor.

    The cluster is stopped when the test ends. A shared cluster is stopped after the last test that uses it.
    """
    running = item.stash[RUNNING]
    shared = item.stash.get(SHARED, None)
    directory = running.directory
    if shared is not None:
        directory = directory.with_name(f"{directory.name}-shared")
        make_room(directory)
    try:
        executor = running.executor = open_executor(running.wanted, directory)
    except CannotRunHere as error:
        pytest.skip(str(error))
    if shared is not None:
        shared.executor, shared.has_failed = executor, False
    try:
        yield executor
        if shared is None and running.awaits_check:
            running.check_at_end()
    finally:
        if shared is not None:
            shared.executor = None
        executor.close()
        if shared is not None and not shared.has_failed and not running.keep:
            shutil.rmtree(directory, ignore_errors=True)


@contextmanager
def made_synchronous(fixturedef: Any, request: Any) -> Iterator[None]:
    """During the block, wrap an async fixture of a cluster test in a function that runs it on the cluster's loop."""
    original, running = fixturedef.func, request._pyfuncitem.stash.get(RUNNING, None)
    if running is None or SCOPES.index(fixturedef.scope) > SCOPES.index(running.wanted.scope):
        yield
        return
    function = _as_written(original)
    if inspect.iscoroutinefunction(function):
        fixturedef.func = _coroutine_fixture(function, request)
    elif inspect.isasyncgenfunction(function):
        fixturedef.func = _generator_fixture(function, request)
    try:
        yield
    finally:
        fixturedef.func = original


def _as_written(function: Callable[..., Any]) -> Callable[..., Any]:
    """Undo the wrapper with which pytest-asyncio (before 1.1) runs an async fixture on its own event loop.

    A function without that wrapper is returned unchanged.
    """
    written = inspect.unwrap(function)
    if not getattr(function, "__globals__", {}).get("__name__", "").startswith("pytest_asyncio"):
        return function
    names = inspect.signature(written).parameters

    async def coroutine(**named: Any) -> Any:
        return await written(**{name: value for name, value in named.items() if name in names})

    async def generator(**named: Any) -> AsyncGenerator[Any]:
        async for value in written(**{name: value for name, value in named.items() if name in names}):
            yield value

    if inspect.iscoroutinefunction(written):
        return coroutine
    return generator if inspect.isasyncgenfunction(written) else function


def _coroutine_fixture(function: Callable[..., Any], request: Any) -> Callable[..., Any]:
    def fixture(*arguments: Any, **named: Any) -> Any:
        request.getfixturevalue("cluster")  # This creates the executor.
        return _on_stage(function, request._pyfuncitem.stash[RUNNING], FIXTURE_TIMEOUT_S)(*arguments, **named)

    return fixture


def _generator_fixture(function: Callable[..., Any], request: Any) -> Callable[..., Any]:
    def fixture(*arguments: Any, **named: Any) -> Generator[Any, None, None]:
        request.getfixturevalue("cluster")
        running = request._pyfuncitem.stash[RUNNING]
        generator = function(*arguments, **named)

        async def first() -> Any:
            return await anext(generator)

        yield _on_stage(first, running, FIXTURE_TIMEOUT_S)()

        async def rest() -> None:
            async for _ in generator:
                raise RuntimeError(f"the fixture {request.fixturename} yields more than once")

        _on_stage(rest, running, FIXTURE_TIMEOUT_S)()

    return fixture


def complete(report: pytest.TestReport, item: pytest.Item, error: BaseException | None) -> None:
    """Add Seatrial's details to the pytest report of one test phase. `error` is the phase's exception, if any.

    A simulated test's report gets the digest of the simulator's trace. If the test failed or its files are to be kept,
    the run directory is written and its summary is added to the report.
    """
    running = item.stash[RUNNING]
    if report.when == "call" and running.executor is not None and (digest := running.executor.digest()) is not None:
        _add_property(report, item, "trace", digest)
    if report.when == "setup" and running.executor is not None and not running.wanted.runs_in.is_simulated:
        cluster = running.executor.cluster
        notices.attach(report, map(printable_line, [*file_warnings_of(cluster.driver), *cluster.start_notes]))
    if not report.failed and not (running.keep and report.when == "call" and report.passed):
        return
    running.failed = running.failed or report.failed
    if report.failed and SHARED in item.stash:
        item.stash[SHARED].has_failed = True
    if report.failed and error is not None:
        setattr(report, RAISED, f"{type(error).__name__}: {error}")
    section, page = leave_behind(running, item, report.longreprtext, error)
    report.sections.append(("seatrial", section))
    if page is not None:
        _add_property(report, item, "report", str(page))


def _add_property(report: pytest.TestReport, item: pytest.Item, name: str, value: str) -> None:
    """Add a property to this report and to later ones, because JUnit XML reads properties from the last report."""
    report.user_properties = [*report.user_properties, (name, value)]
    item.user_properties.append((name, value))
