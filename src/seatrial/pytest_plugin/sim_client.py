"""Runs simulated tests from the main pytest process, using one worker process per test file and one fork per run.

The workers are forked from one parent process that has already imported and warmed up the simulator. A run that hangs
or whose process dies becomes an ordinary failed report. The workers' own code is in `sim_worker`.

Invariant: a run depends only on its file, its test's name and its seed. A worker therefore collects the whole file,
whichever tests were selected, and has no terminal or xdist settings.
"""

from __future__ import annotations

import os
import select
import time
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Any, Final, cast

import pytest

from seatrial.pytest_plugin import sim_worker
from seatrial.pytest_plugin.coverage_support import VARIABLES as MEASURING
from seatrial.pytest_plugin.hang_detector import LOOK_EVERY_S, REAL, HangDetector, of_test
from seatrial.pytest_plugin.sim_worker import Preparation, Ran, WorkerOrder
from seatrial.sim.zygote import Died, ParentGone, Zygote, ZygoteFailed

# Options for test selection, output and reporting, which are reset in the per-file process.
RESET: Final[dict[str, Any]] = {
    "keyword": "",
    "markexpr": "",
    "deselect": None,
    "ignore": None,
    "ignore_glob": None,
    "maxfail": 0,
    "stepwise": False,
    "stepwise_skip": False,
    "lf": False,
    "failedfirst": False,
    "newfirst": False,
    "verbose": 0,
    "xmlpath": None,
    "log_file": None,
    "durations": None,
    "collectonly": False,
    "capture": "sys",
    "usepdb": False,
    "trace": False,
    "setupshow": False,
    "setuponly": False,
    "setupplan": False,
    "cacheclear": False,
    "continue_on_collection_errors": False,
    "numprocesses": None,
    "maxprocesses": None,
    "dist": "no",
    "tx": [],
    "looponfail": False,
    "cov_source": [],
    "cov_report": {},
    "no_cov": True,
    "cluster_seed": None,
    "cluster_env": None,
    "cluster_system": None,
    "cluster_mutant": None,
    "cluster_repeat": 1,
    "flake_hunt": None,
    "pyargs": False,
    "randomly_reorganize": False,
}
# A worker has imported more modules than a fresh pytest. The resulting warnings must not fail tests that have strict
# warning filters.
NOT_WARNED_OF: Final = ("ignore::pytest.PytestAssertRewriteWarning", "ignore::pytest.PytestConfigWarning")
KEPT_MAX: Final = 3  # The most worker processes at a time. Each takes about 100 MB, and tests run file by file.
ENDED_ITSELF: Final = "the process exited"  # The reason for a process that exited by itself and was not killed.
IN_VAIN: Final = "the test is blocked on a real thread, lock or socket, so virtual time cannot advance"
DEADLINE_SLACK_S: Final = 10.0  # lets the process time out by itself first and dump its stack


@dataclass(frozen=True, slots=True, kw_only=True)
class Lost:
    """A run that produced no reports. `by_test` means that the test hung or exited the process."""

    reason: str
    by_test: bool = False


class Zygotes:
    """A cache of worker processes, one for each recently used test file. `close` stops them.

    Each worker is a zygote: it collects its file once and then forks for every run. `paths` is the workers' module
    search path.
    """

    def __init__(self, config: pytest.Config, paths: list[str]) -> None:
        self._config = config
        self._paths = paths
        passed_on = (*MEASURING, *config.getini("cluster_pass_env"))
        self._environment = {name: os.environ[name] for name in passed_on if name in os.environ}
        self._ready: Zygote | None = None
        self._by_file: dict[Path, Zygote | str] = {}
        self._numbers = count()

    def run(self, file: Path, order: WorkerOrder) -> Ran | Lost:
        """Run one test of `file` in that file's worker process."""
        zygote = self._of(file)
        if isinstance(zygote, str):
            return Lost(reason=zygote)
        try:
            return self._result(zygote, order)
        except ZygoteFailed as failed:
            self._close(file)  # the file's next test gets a new process
            return Lost(reason=str(failed))

    def _result(self, zygote: Zygote, order: WorkerOrder) -> Ran | Lost:
        job = zygote.start(sim_worker.run_item, order, timeout_s=order.real_timeout_s + DEADLINE_SLACK_S)
        watch = HangDetector(job.pid, order.waits)
        waits = None
        while waits is None and time.monotonic() < job.deadline:
            if select.select([job.channel], [], [], LOOK_EVERY_S)[0]:
                break
            waits = watch.poll()
        if waits is not None:
            zygote.kill(job)
        ((_, result),) = zygote.finished([job])
        if waits is not None:
            return Lost(reason=f"{IN_VAIN}; {REAL}\nit was at\n{of_test(waits)}", by_test=True)
        if isinstance(result, Died):
            reason = f"the simulation ended without a result: {result.reason}"
            return Lost(reason=reason, by_test=result.reason.startswith(ENDED_ITSELF))
        return cast(Ran, result)

    def _of(self, file: Path) -> Zygote | str:
        known = self._by_file.pop(file, None)
        if known is None:
            if len(self._by_file) == KEPT_MAX:
                self._close(next(iter(self._by_file)))
            try:
                try:
                    known = self._collected(file)
                except ParentGone:
                    self._ready = None
                    known = self._collected(file)
            except ZygoteFailed as failed:
                known = str(failed)
        self._by_file[file] = known  # most recently used last
        return known

    def _collected(self, file: Path) -> Zygote:
        if self._ready is None:
            self._ready = Zygote(
                sim_worker.run_item,
                prepare=(sim_worker.get_ready, self._config.option.cluster_mutant),
                paths=self._paths,
                environment=self._environment,
            )
        return Zygote(
            sim_worker.run_item,
            prepare=(sim_worker.collect, self._preparation(file)),
            paths=self._paths,
            parent=self._ready,
        )

    def _preparation(self, file: Path) -> Preparation:
        config = self._config
        option = {name: value for name, value in vars(config.option).items() if _is_plain(value)}
        temporary: Path = config._tmp_path_factory.getbasetemp()  # type: ignore[attr-defined]
        option.pop("file_or_dir", None)
        option |= {name: value for name, value in RESET.items() if name in option}
        option |= {
            "rootdir": str(config.rootpath),
            "inifilename": None if config.inipath is None else str(config.inipath),
            "basetemp": str(temporary / f"simulated{next(self._numbers)}"),
            "pythonwarnings": [*(config.option.pythonwarnings or ()), *NOT_WARNED_OF],
        }
        return Preparation(file=str(file), option=option)

    def close(self) -> None:
        for file in list(self._by_file):
            self._close(file)
        if self._ready is not None:
            self._ready.close()

    def _close(self, file: Path) -> None:
        zygote = self._by_file.pop(file)
        if isinstance(zygote, Zygote):
            zygote.close()


def _is_plain(value: Any) -> bool:
    if isinstance(value, list | tuple):
        return all(_is_plain(part) for part in value)
    if isinstance(value, dict):
        return all(_is_plain(part) for pair in value.items() for part in pair)
    return value is None or isinstance(value, bool | int | float | str | Path)
