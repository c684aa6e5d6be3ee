"""Executors, which run a test's cluster and coroutines either in the simulator or with real processes.

    executor = open_executor(wanted, run_directory)
    executor.run(lambda: test(cluster=executor.cluster), timeout_s=60)
    executor.close()

The test's coroutine and those of its async fixtures run sequentially on the same loop. With real processes, the loop
keeps running while synchronous functions are called (`Executor.beside`), and they use the cluster's methods without
`await`.

Invariant: everything that runs has a deadline, and a timeout reports where it was waiting. `close` always stops all
processes.
"""

from __future__ import annotations

import asyncio
import inspect
import traceback
from collections.abc import Callable, Coroutine
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from seatrial import scenario
from seatrial.checkers.base import Validity
from seatrial.harness.cluster.errors import DeadlineExceeded
from seatrial.harness.scripted.errors import CheckFailed
from seatrial.pytest_plugin.coverage_support import is_measured
from seatrial.pytest_plugin.sync_bridge import TestLoop, WithoutAwait
from seatrial.scenario.final_check import STEP_TIMEOUT_S, STEPS_MAX, advice_on, final_verdicts

if TYPE_CHECKING:
    from seatrial.pytest_plugin.settings import ClusterRequest
    from seatrial.scenario import ScenarioCluster

FRAMES_SHOWN = 6
CLOSE_TIMEOUT_S = 30.0
LOOK_TIMEOUT_S = 5.0

Start = Callable[[], Coroutine[Any, Any, Any]]


class TestDeadlineExceeded(AssertionError):
    """A test or one of its fixtures timed out. The message shows where it was waiting."""

    __test__ = False


class Executor:
    """Runs one test's cluster and coroutines, either in the simulator or with real processes.

    `given` is the object that the test receives as its `cluster` fixture. `directory` holds the nodes' files.
    """

    cluster: ScenarioCluster
    given: Any
    directory: Path | None = None

    def run(self, start: Start, *, timeout_s: float) -> Any:
        """Run a coroutine to completion and return its result. Raises its exception, or TestDeadlineExceeded."""
        raise NotImplementedError

    def sample_statuses(self) -> None:
        """Query and record every node's status."""
        raise NotImplementedError

    def beside(self) -> None:
        """Keep real processes' event loop running in the background. Call this before synchronous test code runs."""

    def digest(self) -> str | None:
        """Return the trace digest of a simulation, or None for real processes."""

    def close(self) -> None:
        """Stop real processes and release all resources. A simulation's process exits with the test."""


def open_executor(wanted: ClusterRequest, directory: Path) -> Executor:
    """Create the cluster that a test requests, and return the executor that runs the test on it.

    Real processes are started immediately. A simulated cluster starts when the executor runs its first coroutine.
    Raises ValueError or ClusterError.
    """
    return SimulatedExecutor(wanted) if wanted.runs_in.is_simulated else LocalExecutor(wanted, directory)


class SimulatedExecutor(Executor):
    """An executor for a simulated world, in a process that was forked for it."""

    def __init__(self, wanted: ClusterRequest) -> None:
        self._simulation = scenario.Simulation(
            seed=wanted.seed, nodes=wanted.nodes, options=wanted.options, boot=wanted.boot
        )
        self.cluster = self.given = self._simulation.cluster
        self._overdue = False

    def run(self, start: Start, *, timeout_s: float) -> Any:
        begun: list[Coroutine[Any, Any, Any]] = []

        def body(_: ScenarioCluster) -> Coroutine[Any, Any, Any]:
            begun.append(start())
            return begun[0]

        try:
            return self._simulation.run(body, virtual_s=timeout_s)
        except DeadlineExceeded as error:
            if not begun or inspect.getcoroutinestate(begun[0]) != inspect.CORO_SUSPENDED:
                raise  # The error came from a wait inside the test, or from the start of the nodes.
            self._overdue = True
            raise TestDeadlineExceeded(_overdue(begun[0], timeout_s)) from error

    def sample_statuses(self) -> None:
        if self._overdue:  # any other failed run has already sampled the nodes, or reported why not
            self._simulation.run(lambda cluster: cluster.sample_statuses(), virtual_s=LOOK_TIMEOUT_S)

    def digest(self) -> str:
        return self._simulation.hosts.network.trace.digest()


class LocalExecutor(Executor):
    """An executor for real processes, with one event loop for all code that uses them."""

    def __init__(self, wanted: ClusterRequest, directory: Path) -> None:
        self._loop = TestLoop()
        self._stack = AsyncExitStack()
        self._is_closed = False
        self.directory = directory
        life = scenario.local(
            nodes=wanted.nodes,
            system=wanted.system,
            version=wanted.version,
            environment=wanted.environment,
            options=wanted.options,
            seed=wanted.seed,
            boot=wanted.boot,
            needs=wanted.needs,
            track_writes=wanted.track_writes,
            directory=directory,
        )
        try:
            self.cluster = self._loop.run(self._stack.enter_async_context(life))
        except BaseException:
            self._loop.close()
            raise

        def call(coroutine: Coroutine[Any, Any, Any]) -> Any:
            __tracebackhide__ = True
            return self._loop.call(_until(coroutine, wanted.timeout_s))

        self.given = WithoutAwait(self.cluster, call)

    def run(self, start: Start, *, timeout_s: float) -> Any:
        return self._loop.run(_until(start(), timeout_s))

    def beside(self) -> None:
        self._loop.go_on()

    def sample_statuses(self) -> None:
        if not self._is_closed:
            self._loop.run(self.cluster.sample_statuses())

    def close(self) -> None:
        self._is_closed = True
        try:
            if is_measured():  # a killed process saves no coverage data
                self._loop.run(self.cluster.terminate_all())
            self._loop.run(self._stack.aclose())
        finally:
            self._loop.close()


async def _until(coroutine: Coroutine[Any, Any, Any], timeout_s: float) -> Any:
    """Like `asyncio.wait_for`, but it reports where the coroutine was and tolerates one that ignores cancellation."""
    task = asyncio.ensure_future(coroutine)
    try:
        done, _ = await asyncio.wait({task}, timeout=timeout_s)
        if not done:
            raise TestDeadlineExceeded(_overdue(coroutine, timeout_s))
    finally:
        if not task.done():  # overdue or interrupted, so let the task clean up
            task.cancel()
            await asyncio.wait({task}, timeout=CLOSE_TIMEOUT_S)
    return task.result()


def _overdue(coroutine: Coroutine[Any, Any, Any], timeout_s: float) -> str:
    """Return a timeout message with a traceback of where the coroutine is waiting, innermost call last."""
    lines: list[str] = []
    waiting: Any = coroutine
    while (frame := getattr(waiting, "cr_frame", None) or getattr(waiting, "ag_frame", None)) is not None:
        lines += traceback.format_list(traceback.extract_stack(frame, limit=1))
        waiting = getattr(waiting, "cr_await", None) or getattr(waiting, "ag_await", None)
    return f"timed out after {timeout_s:g} s while waiting at\n{''.join(lines[-FRAMES_SHOWN:])}"


@dataclass(slots=True, kw_only=True)
class Running:
    """The state of a running test. `executor` is set when the `cluster` fixture is set up."""

    wanted: ClusterRequest
    directory: Path
    keep: bool
    executor: Executor | None = None
    failed: bool = False
    unchecked_by_fixtures: int | None = None  # the number of patterns of `cluster.unchecked` when the test's body began
    awaits_check: bool = False  # whether the test has passed, but a fixture's fault has delayed its final check

    def check_at_end(self) -> None:
        """Make the final check, and raise CheckFailed unless the run is VALID."""
        __tracebackhide__ = True
        assert self.executor is not None
        self.awaits_check, cluster = False, self.executor.cluster
        if any(verdict.validity is not Validity.VALID for verdict in cluster.records.verdicts):
            cluster.node_checks.demand_at_end()  # The test has received a failed verdict, and has accepted it.
            return
        limit_s = STEPS_MAX * STEP_TIMEOUT_S
        verdicts = self.executor.run(lambda: final_verdicts(cluster, STEP_TIMEOUT_S), timeout_s=limit_s)
        try:
            cluster.node_checks.demand(verdicts)
        except CheckFailed as failure:
            for advice in advice_on(cluster):
                failure.add_note(advice)
            raise
