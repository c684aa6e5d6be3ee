"""Run a cluster test as many times as requested, and report it to pytest as one test.

A repeated test is represented by its first failed run, or by its last run if none failed. The number of runs and the
failing seeds are added to its properties, and so appear in JUnit XML.
"""

from __future__ import annotations

import atexit
import builtins
import gc
import hashlib
import os
import re
import warnings
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any, Final, Literal

import pytest

from seatrial.pytest_plugin.coverage_support import measure_other_processes
from seatrial.pytest_plugin.hang_detector import REAL, of_test
from seatrial.pytest_plugin.reruns import reruns_of
from seatrial.pytest_plugin.settings import SEED_MAX, ClusterRequest
from seatrial.pytest_plugin.sim_client import Lost, Zygotes
from seatrial.pytest_plugin.sim_worker import Warned, WorkerOrder

RUNS_DIRECTORY: Final = ".seatrial"
NAME_LENGTH_MAX: Final = 100
WANTED: Final = pytest.StashKey[ClusterRequest]()
TIMER: Final = pytest.StashKey[Any]()  # the test's pytest-timeout settings, if that plugin is installed


@dataclass(slots=True)
class Runs:
    """The results of all runs of a test that is repeated with different seeds.

    `shown` holds the reports that are passed to pytest: those of the first failed run, or else those of the last run.
    """

    seeds: list[int] = field(default_factory=list)
    failing: list[int] = field(default_factory=list)
    shown: list[pytest.TestReport] = field(default_factory=list)
    skipped: bool = False
    durations: dict[str, float] = field(default_factory=dict)

    def add(self, seed: int, reports: list[pytest.TestReport]) -> None:
        self.seeds.append(seed)
        failed = any(report.failed for report in reports)
        if not self.failing:
            self.shown = reports
        if failed:
            self.failing.append(seed)
        self.skipped = any(report.skipped and not hasattr(report, "wasxfail") for report in reports)
        for report in reports:
            self.durations[report.when] = self.durations.get(report.when, 0.0) + report.duration


class ClusterTestRunner:
    """The runner of all cluster tests in one pytest process."""

    def __init__(self, config: pytest.Config, *, paths: list[str]) -> None:
        self._config = config
        self._repeat: int = config.option.flake_hunt or config.option.cluster_repeat
        self._hunts = config.option.flake_hunt is not None
        measure_other_processes()
        atexit.register(gc.freeze)  # skip the final garbage collection, since the process is exiting
        self._zygotes = Zygotes(config, paths)
        self._root = Path(config.option.cluster_directory or config.rootpath / RUNS_DIRECTORY).absolute()

    def close(self) -> None:
        self._zygotes.close()

    def run(self, item: pytest.Item, nextitem: pytest.Item | None) -> None:
        """Run the full pytest protocol for one test, including its repetitions and reruns."""
        wanted = item.stash[WANTED]
        reruns = reruns_of(item)
        item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
        again = True
        while again:
            runs = self._runs(item, item.parent if reruns.left else nextitem, wanted)
            again = reruns.again(runs.shown)
            for report in [*runs.shown, *([] if again else self._torn_down(item, nextitem))]:
                self._complete(report, wanted, runs)
                item.ihook.pytest_runtest_logreport(report=report)
            if again:
                wanted = replace(wanted, seed=(runs.seeds[-1] + 1) & SEED_MAX)
                _wind_up_again(item)
        item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)

    def _runs(self, item: pytest.Item, following: Any, wanted: ClusterRequest) -> Runs:
        """Run the test the requested number of times, with consecutive seeds.

        The first failure ends the runs, except with `--flake-hunt`. `following` is the next test. The fixtures that it
        shares with this test are not torn down.
        """
        runs = Runs()
        for number in range(self._repeat):
            if number > 0:
                _wind_up_again(item)
            seed = (wanted.seed + number) & SEED_MAX
            last = number == self._repeat - 1
            # Between runs, function-scoped fixtures are torn down and wider ones are kept.
            runs.add(seed, self._run_once(item, following if last else item.parent, replace(wanted, seed=seed)))
            if runs.skipped or (runs.failing and not self._hunts):
                break
        return runs

    def _torn_down(self, item: pytest.Item, nextitem: pytest.Item | None) -> list[pytest.TestReport]:
        """Tear down the active fixtures that `nextitem` does not need. Return a list with the error report, if any.

        Such fixtures remain when an ordinary test is followed by a simulated one, or when a test's repetitions stop
        early.
        """
        call = pytest.CallInfo.from_call(lambda: item.session._setupstate.teardown_exact(nextitem), when="teardown")
        return [] if call.excinfo is None else [item.ihook.pytest_runtest_makereport(item=item, call=call)]

    def _run_once(self, item: pytest.Item, nextitem: Any, wanted: ClusterRequest) -> list[pytest.TestReport]:
        directory = self._root / f"{file_name(item.nodeid)}-{wanted.setting()}-{wanted.seed}"
        keep = self._config.option.cluster_keep
        if os.path.lexists(directory):
            from seatrial.pytest_plugin.earlier_runs import make_room  # late, because it imports the harness

            try:
                make_room(directory)
            except OSError as error:
                return [_error(item, f"{error.filename}: {error.strerror}; choose another --cluster-directory")]
        if not wanted.runs_in.is_simulated:
            from seatrial.pytest_plugin.items import run_protocol  # late, because simulated tests do not need it here

            try:
                self._root.mkdir(parents=True, exist_ok=True)
            except OSError as error:
                return [_error(item, f"{error.filename}: {error.strerror}; choose another --cluster-directory")]
            run = partial(run_protocol, item, nextitem, wanted=wanted, directory=directory, keep=keep)
            if not wanted.runs_in.has_engine:
                return run()
            from seatrial.pytest_plugin import exact_runner

            if exact_runner.is_inside():
                return exact_runner.hand_over(self._config, run(), directory)
            try:
                return exact_runner.run_outside(item, wanted, seed=wanted.seed, directory=directory, keep=keep)
            except exact_runner.NoResult as error:
                return [_error(item, f"--cluster-env=exact: {error}")]
        temporary: Path = self._config._tmp_path_factory.getbasetemp()  # type: ignore[attr-defined]
        timer = item.stash.get(TIMER, None)
        allowed_s = self._config.option.cluster_real_timeout
        order = WorkerOrder(
            nodeid=item.nodeid,
            wanted=wanted,
            directory=directory,
            keep=keep,
            real_timeout_s=allowed_s if timer is None else min(allowed_s, timer.timeout),
            stacks=temporary / "stacks.txt",
        )
        result = self._zygotes.run(item.path, order)
        if isinstance(result, Lost):
            return [self._without_result(item, order, result)]
        _warn_of(result.warnings, item)
        hook = self._config.hook
        return [hook.pytest_report_from_serializable(config=self._config, data=data) for data in result.reports]

    def _without_result(self, item: pytest.Item, order: WorkerOrder, lost: Lost) -> pytest.TestReport:
        """Build the pytest report for a simulated run whose process returned no result.

        pytest shows it as a failure if the test hung or exited the process, and as an error otherwise.
        """
        said = order.stacks.read_text() if order.stacks.exists() else ""
        reason, by_test = lost.reason, lost.by_test or bool(said)
        if said:
            reason = f"the test took longer than {order.real_timeout_s:g} s of real time; it was at\n{of_test(said)}"
            order.stacks.unlink()
        lines = [
            f"seed {order.wanted.seed}, {order.wanted.environment}",
            f"replay with: {order.wanted.replay(item.nodeid)}",
            f"verdict: UNKNOWN: {'the test did not finish' if by_test else 'the simulation failed'}, so the "
            "system was not checked",
        ]
        return _error(item, reason, when="call" if by_test else "setup", sections=[("seatrial", "\n".join(lines))])

    def _complete(self, report: pytest.TestReport, wanted: ClusterRequest, runs: Runs) -> None:
        properties: list[tuple[str, Any]] = [
            ("seed", runs.failing[0] if runs.failing else runs.seeds[0]),
            ("environment", wanted.environment),
            ("system", wanted.system),
        ]
        if self._repeat > 1:
            properties += [("runs", len(runs.seeds)), ("failing_seeds", " ".join(map(str, runs.failing)))]
            report.duration = runs.durations.get(report.when, report.duration)
        report.user_properties = [*report.user_properties, *properties]
        if report.failed and self._config.option.usepdb and wanted.runs_in.is_simulated:
            report.sections.append(("--pdb", f"the simulated test's process has already exited: {REAL}"))
        if report.failed and len(runs.seeds) > 1:
            summary = f"{len(runs.failing)} of {len(runs.seeds)} runs failed"
            if not self._hunts:
                summary = f"run {len(runs.seeds)} of {self._repeat} failed; the earlier runs passed"
            report.sections.append(("repetition", summary))


def _error(item: pytest.Item, reason: str, when: Literal["setup", "call"] = "setup", **more: Any) -> pytest.TestReport:
    """Build the report for a test that could not start or did not finish."""
    return pytest.TestReport(
        nodeid=item.nodeid,
        location=item.location,
        keywords=dict.fromkeys(item.keywords, 1),
        outcome="failed",
        longrepr=reason,
        when=when,  # pytest reports a setup failure as an error
        **more,
    )


def _wind_up_again(item: pytest.Item) -> None:
    """Restart pytest-timeout's per-test timer, so that each run gets the full timeout."""
    settings = item.stash.get(TIMER, None)
    if settings is None or settings.func_only:  # that timer already restarts for each call
        return
    hook = item.config.pluginmanager.hook
    hook.pytest_timeout_cancel_timer(item=item)
    hook.pytest_timeout_set_timer(item=item, settings=settings)


def _warn_of(warned: list[Warned], item: pytest.Item) -> None:
    """Report a simulated test's warnings through pytest."""
    for said in warned:
        category = getattr(builtins, said.category, None) or getattr(pytest, said.category, None)
        text = said.message if category else f"{said.category}: {said.message}"
        message = warnings.WarningMessage(text, category or UserWarning, said.filename, said.lineno)
        recorded = {"warning_message": message, "when": "runtest", "nodeid": item.nodeid, "location": None}
        item.ihook.pytest_warning_recorded.call_historic(kwargs=recorded)


def file_name(nodeid: str) -> str:
    """Convert a test id to a readable and unique directory name."""
    name = re.sub(r"[^\w.-]+", "-", nodeid).strip("-.")
    if len(name) <= NAME_LENGTH_MAX and name.replace("-", "") == re.sub(r"[:/]+", "", nodeid):
        return name
    return f"{name[:NAME_LENGTH_MAX]}-{hashlib.blake2b(nodeid.encode(), digest_size=3).hexdigest()}"
