"""The worker process of simulated tests, which collects one test file and then forks once for each run.

Each worker is forked from a process that has imported and warmed up the code that all files need. The main pytest
process controls it through `sim_client`.

Invariant: a worker and its parent only warm up and collect tests. All test and fixture code runs in the fork for one
run. The fork exits afterwards, so it skips unnecessary cleanup.

A mutant (a deliberate bug in the server) is applied before the modules that it may change are imported. Configuration
problems are not reported here, because the main pytest process has reported them.
"""

from __future__ import annotations

import contextlib
import faulthandler
import os
import pdb  # noqa: T100
import signal
import sys
import warnings
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NoReturn

import pytest

from seatrial.pytest_plugin import librdkafka
from seatrial.pytest_plugin.coverage_support import is_measured, save_coverage
from seatrial.pytest_plugin.hang_detector import TELL
from seatrial.sim import sandbox

if TYPE_CHECKING:
    from seatrial.pytest_plugin.settings import ClusterRequest

LEFT_OUT: Final = ("no:terminal", "no:xdist")
# The only pytest plugins whose hooks run around a test here. The main process handles repetition and timeouts.
IN_PROTOCOL: Final = ("warnings", "assertion", "seatrial-collector")
# These modules have already patched the process, so they are not reimported when a mutant is applied.
KEPT: Final = ("seatrial.sim.sandbox", "seatrial.sim.shim", "seatrial.sim.launch", "seatrial.sim.zygote_server")


@dataclass(frozen=True, slots=True, kw_only=True)
class Preparation:
    """The file to collect and the pytest options, including the rootdir, ini file and temporary directory."""

    file: str
    option: dict[str, Any]


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkerOrder:
    """A request to a worker process to run one test with one seed.

    If the run takes more than `real_timeout_s` seconds of real time, its stack is dumped to the file `stacks`.
    """

    nodeid: str
    wanted: ClusterRequest
    directory: Path
    keep: bool
    real_timeout_s: float
    stacks: Path

    @property
    def waits(self) -> Path:
        """The file to which the run dumps its stack when the hang detector signals it."""
        return self.stacks.with_suffix(".waits")


@dataclass(frozen=True, slots=True)
class Warned:
    """A warning whose category is given by name, because the class may be defined in the test file."""

    message: str
    category: str
    filename: str
    lineno: int


@dataclass(frozen=True, slots=True)
class Ran:
    """The result of a run: its serialised reports and its warnings."""

    reports: list[dict[str, Any]]
    warnings: list[Warned]


class _Collector:
    """The pytest plugin of a worker process. It stores the collected tests, so that forks can run them.

    In place of pytest's test loop, it calls `go_on`, which never returns.
    """

    def __init__(self, go_on: Callable[[], NoReturn]) -> None:
        self._go_on = go_on
        self.items: dict[str, pytest.Item] = {}
        self.problems: list[str] = []
        self._reports: list[pytest.TestReport] = []
        self._warned: list[Warned] = []

    @pytest.hookimpl(tryfirst=True)
    def pytest_collection(self, session: pytest.Session) -> None:
        if hasattr(session.config.option, "randomly_seed"):  # pytest-randomly would choose a new seed each time
            session.config.option.randomly_seed = 0

    @pytest.hookimpl(tryfirst=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        self.items = {item.nodeid: item for item in items}

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.failed:
            self.problems.append(report.longreprtext)

    def pytest_internalerror(self, excrepr: object) -> None:
        self.problems.append(str(excrepr))

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> NoReturn:
        if self.problems:
            raise pytest.UsageError("the file could not be collected")
        # Create the base temporary directory now, or each fork would create its own and delete the others'.
        session.config._tmp_path_factory.getbasetemp()  # type: ignore[attr-defined]
        self._go_on()

    def run(self, item: pytest.Item, order: WorkerOrder) -> Ran:
        """Run one test, with pytest's usual assertion introspection and warning filters."""
        plugins = item.config.pluginmanager
        left_out = [plugin for name, plugin in plugins.list_name_plugin() if plugin and name not in IN_PROTOCOL]
        self._order = order
        plugins.subset_hook_caller("pytest_runtest_protocol", left_out)(item=item, nextitem=None)
        hook = item.config.hook
        reports = [hook.pytest_report_to_serializable(config=item.config, report=report) for report in self._reports]
        return Ran(reports, self._warned)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> bool:
        from seatrial.pytest_plugin.items import run_protocol

        order = self._order
        self._reports = run_protocol(item, None, wanted=order.wanted, directory=order.directory, keep=order.keep)
        return True

    def pytest_warning_recorded(self, warning_message: warnings.WarningMessage, when: str) -> None:
        if when == "runtest":
            said = warning_message
            self._warned.append(Warned(str(said.message), said.category.__name__, said.filename, said.lineno))


_collected: Final[list[_Collector]] = []


def get_ready(mutant: str | None, go_on: Callable[[], NoReturn]) -> NoReturn:
    """Prepare the parent of all worker processes, and then call `go_on`, which never returns.

    This imports and warms up the code that all test files need. If `mutant` names a deliberate bug in the server, that
    bug is applied first and the warm-up is skipped.
    """
    if mutant is not None:
        from seatrial.simtest.mutants.mutation import plant
        from seatrial.simtest.mutants.registry import MUTANTS

        kept = {name: sys.modules[name] for name in KEPT}
        plant(MUTANTS[mutant])
        sys.modules.update(kept)
    from seatrial.pytest_plugin import sim_worker as as_planted

    as_planted.import_all()
    # A mutant could break or hang the warm-up, and coverage would attribute the warm-up's code to the tests.
    if mutant is None and not is_measured():
        from seatrial.scenario.warmup import rehearse

        with contextlib.suppress(Exception):  # The tests will report the same problem.
            rehearse()
    go_on()


def import_all() -> None:
    """Import the modules that every simulated test needs. Apply any mutant (a deliberate bug) before calling this."""
    librdkafka.watch_imports()
    import seatrial.pytest_plugin.items  # noqa: F401
    from seatrial import scenario

    scenario.warm()


def collect(preparation: Preparation, go_on: Callable[[], NoReturn]) -> NoReturn:
    """Collect one test file with pytest, and call `go_on` while the pytest session is still open.

    `go_on` never returns. Raises RuntimeError if pytest ends before it is called.
    """
    # The main pytest process has shown these warnings. Those that pytest records for each test are not affected.
    warnings.showwarning = lambda *_, **__: None
    left_out = [word for name in LEFT_OUT for word in ("-p", name)]
    config = pytest.Config.fromdictargs(preparation.option, [*left_out, preparation.file])
    collector = _Collector(go_on)
    _collected.append(collector)
    config.pluginmanager.register(collector, "seatrial-collector")
    status = config.hook.pytest_cmdline_main(config=config)
    raise RuntimeError("\n".join(collector.problems) or f"pytest ended with {status!r}")


def _no_debugger(*_: object, **__: object) -> NoReturn:
    raise sandbox.escape("a simulated test cannot use a debugger; add print calls and replay the seed")


def run_item(order: WorkerOrder) -> Ran:
    """Run one test in this process and return its reports. Call this only in a fork of the worker process."""
    (collector,) = _collected
    item = collector.items.get(order.nodeid)
    if item is None:
        raise LookupError(f"the test {order.nodeid} was not found when the simulation worker collected its file")
    temporary = item.config._tmp_path_factory.getbasetemp()  # type: ignore[attr-defined]
    sandbox.allow_writing(f"{temporary}{os.sep}")
    librdkafka.refuse_clients()
    pdb.set_trace = pytest.set_trace = _no_debugger
    with order.stacks.open("w") as stacks, order.waits.open("w") as waits:
        faulthandler.register(TELL, file=waits)
        # Use a kernel timer. A timer thread that started after time became virtual would mistake virtual time for real
        # time and kill a run that had just begun.
        faulthandler.register(signal.SIGALRM, file=stacks, chain=True)
        signal.setitimer(signal.ITIMER_REAL, order.real_timeout_s)
        try:
            ran = collector.run(item, order)
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0)
            faulthandler.unregister(signal.SIGALRM)
    save_coverage()
    return ran
