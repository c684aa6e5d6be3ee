"""The inside of a simulated test: a pinned process that has collected one file, and forks for each run.

It is itself a fork of one that has imported and rehearsed what all files need.
Rule: these processes do nothing but rehearse and collect; everything that a test or a fixture does happens in
its fork, which ends without tidying up anything that dies with it.  What a bug may be planted in is imported after the
planting.  What is wrong with the configuration, the pytest that was started has said.
Knows nothing of who asks (`zygotes`), and nothing of selections, repetitions and reports to people.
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
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NoReturn

import pytest

from seatrial.pytest_plugin import librdkafka
from seatrial.pytest_plugin.coverage_support import is_measured, save_coverage
from seatrial.pytest_plugin.hang_detector import TELL
from seatrial.sim import sandbox

if TYPE_CHECKING:
    from seatrial.pytest_plugin.settings import Wanted

LEFT_OUT: Final = ("no:terminal", "no:xdist")
# Whose part in a test's protocol is wanted here: others repeat tests, or limit their real time, and have done so.
IN_PROTOCOL: Final = ("warnings", "assertion", "seatrial-collector")
# What has changed the process already is not imported again when a bug is planted.
KEPT: Final = ("seatrial.sim.sandbox", "seatrial.sim.shim", "seatrial.sim.launch", "seatrial.sim.zygote_server")


@dataclass(frozen=True, slots=True, kw_only=True)
class Preparation:
    """What to collect, with the options of the command line (rootdir, ini file and temporary directory included)."""

    file: str
    option: dict[str, Any] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class Order:
    """One run.  stacks: the file for what runs where, if it takes longer than real_timeout_s."""

    nodeid: str
    wanted: Wanted
    seed: int
    directory: str
    keep: bool
    real_timeout_s: float
    stacks: str

    @property
    def waits(self) -> Path:
        """The file for what runs where, when somebody asks (`waiting`)."""
        return Path(self.stacks).with_suffix(".waits")


@dataclass(frozen=True, slots=True)
class Warned:
    """A warning, without its class: that may be one of the test file's own."""

    message: str
    category: str
    filename: str
    lineno: int


@dataclass(frozen=True, slots=True)
class Ran:
    """What became of a run: its serialised reports, and the warnings."""

    reports: list[dict[str, Any]]
    warnings: list[Warned]


class _Collector:
    """A plugin of that pytest: once it has collected, it goes on as told, which does not return."""

    def __init__(self, go_on: Callable[[], NoReturn]) -> None:
        self._go_on = go_on
        self.session: pytest.Session | None = None
        self.items: dict[str, pytest.Item] = {}
        self.problems: list[str] = []
        self._reports: list[pytest.TestReport] = []
        self._warned: list[Warned] = []

    @pytest.hookimpl(tryfirst=True)
    def pytest_collection(self, session: pytest.Session) -> None:
        if hasattr(session.config.option, "randomly_seed"):  # pytest-randomly's is another each time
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
        self.session = session
        # Each run's directories lie in this one; without it each process would make one of its own, and sweep others'.
        session.config._tmp_path_factory.getbasetemp()  # type: ignore[attr-defined]
        self._go_on()

    def run(self, item: pytest.Item, order: Order) -> Ran:
        """One run, as in any pytest: assertions are explained, and the filters of warnings hold."""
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
        self._reports = run_protocol(
            item, None, wanted=order.wanted, seed=order.seed, directory=Path(order.directory), keep=order.keep
        )
        return True

    def pytest_warning_recorded(self, warning_message: warnings.WarningMessage, when: str) -> None:
        if when == "runtest":
            said = warning_message
            self._warned.append(Warned(str(said.message), said.category.__name__, said.filename, said.lineno))


_collected: Final[list[_Collector]] = []


def get_ready(mutant: str | None, go_on: Callable[[], NoReturn]) -> NoReturn:
    """Have in memory what the tests of every file need, and go on as told: each file's process is forked from here."""
    if mutant is not None:
        from seatrial.simtest.mutants.mutation import plant
        from seatrial.simtest.mutants.registry import MUTANTS

        kept = {name: sys.modules[name] for name in KEPT}
        plant(MUTANTS[mutant])
        sys.modules.update(kept)
    from seatrial.pytest_plugin import sim_worker as as_planted

    as_planted.import_all()
    # A planted bug may break a rehearsal, or never let it end; and what it ran would be taken for what the tests ran.
    if mutant is None and not is_measured():
        _rehearse()
    go_on()


def import_all() -> None:
    """What is needed in every run, with the code as it is imported now."""
    librdkafka.watch_imports()
    import seatrial.pytest_plugin.items  # noqa: F401
    from seatrial import scenario

    scenario.warm()


def collect(preparation: Preparation, go_on: Callable[[], NoReturn]) -> NoReturn:
    """Be a pytest that collects a file and then goes on as told, with everything that it has in memory."""
    warnings.showwarning = _said_already
    left_out = [word for name in LEFT_OUT for word in ("-p", name)]
    config = pytest.Config.fromdictargs(preparation.option, [*left_out, preparation.file])
    collector = _Collector(go_on)
    _collected.append(collector)
    config.pluginmanager.register(collector, "seatrial-collector")
    status = config.hook.pytest_cmdline_main(config=config)
    raise RuntimeError("\n".join(collector.problems) or f"pytest ended with {status!r}")


def _said_already(*_: object, **__: object) -> None:
    """In the place of `warnings.showwarning`, which pytest puts aside while it records what a test warns of."""


def _rehearse() -> None:
    """Have what the forks will do done once."""
    from seatrial.scenario.warmup import rehearse

    # What prevents it, the tests will meet and tell; it costs them nothing but time.
    with contextlib.suppress(Exception):
        rehearse()


def _no_debugger(*_: object, **__: object) -> NoReturn:
    raise sandbox.escape("a simulated test has no terminal for a debugger; print more, and replay the seed")


def run_item(order: Order) -> Ran:
    """One run of one test in this process, which has to be a fork."""
    (collector,) = _collected
    item = collector.items.get(order.nodeid)
    if item is None:
        raise LookupError(f"collecting the whole file did not find {order.nodeid}")
    temporary = item.config._tmp_path_factory.getbasetemp()  # type: ignore[attr-defined]
    sandbox.allow_writing(f"{temporary}{os.sep}")
    librdkafka.refuse_clients()
    pdb.set_trace = pytest.set_trace = _no_debugger
    with Path(order.stacks).open("w") as stacks, order.waits.open("w") as waits:
        faulthandler.register(TELL, file=waits)
        # The kernel's timer and no thread's: one that comes to run when time is virtual already would take virtual
        # for real time, and end a run that has just begun.
        faulthandler.register(signal.SIGALRM, file=stacks, chain=True)
        signal.setitimer(signal.ITIMER_REAL, order.real_timeout_s)
        try:
            ran = collector.run(item, order)
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0)
            faulthandler.unregister(signal.SIGALRM)
    save_coverage()
    return ran
