"""Looks for a violation while a run goes on, so that the run ends with it.

A process of its own reads the run's records as they come.  Registers, logs and Raft's invariants are judged by their
latest records, so that a violation is told within a second however long the run is; all else is judged again and again
from the beginning.
Rule: only what stays a violation whatever comes later has a say here, and the verdict is made of the whole run all the
same.  Clients and nodes hardly feel it: it is idle four fifths of the time at least, and gives way to them.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import sys
import time
from collections.abc import AsyncIterator, Callable, Sequence
from pathlib import Path
from typing import Final

from seatrial.checkers.adding import Adding
from seatrial.checkers.base import Checker, Evidence, Validity, run_checkers
from seatrial.checkers.budget import OutOfBudget, budget
from seatrial.checkers.compacted_log import CompactedLog
from seatrial.checkers.exactly_once import ExactlyOnce
from seatrial.checkers.group_offsets import GroupOffsets
from seatrial.checkers.linearizability import Linearizability
from seatrial.checkers.log_sessions import LogSessions
from seatrial.checkers.partition_log import PartitionLog
from seatrial.checkers.raft_invariants import RaftInvariants
from seatrial.checkers.recent_logs import RecentLogs
from seatrial.checkers.recent_registers import RecentRegisters
from seatrial.checkers.transactional import Transactional
from seatrial.checkers.watches import Watches
from seatrial.cluster.drivers import registry as systems
from seatrial.cluster.node_process import die_with_parent
from seatrial.history import History, Op, StatusSample
from seatrial.report.loading import RecordReader
from seatrial.rundir import RunDirectory
from seatrial.trial.judging import workloads_of
from seatrial.trial.model import Trial
from seatrial.workloads.scoped import ScopedChecker

# What these find in the beginning of a history is a violation in all of it.  Users' own may count on the last reads.
LASTING: Final = (
    Adding,
    CompactedLog,
    ExactlyOnce,
    GroupOffsets,
    Linearizability,
    LogSessions,
    PartitionLog,
    RaftInvariants,
    Transactional,
    Watches,
)
PAUSE_S: Final = 0.3
PAUSE_S_MAX: Final = 0.6
PAUSE_PER_CHECK: Final = 4
CHECK_S_MAX: Final = 20.0
STATUSES_KEPT: Final = 3_000
NICENESS: Final = 10


@contextlib.asynccontextmanager
async def looked_for(run: RunDirectory) -> AsyncIterator[asyncio.Future[str]]:
    """Gives what will tell the first violation of the run, or nothing if the search for one breaks off."""
    with run.client_log.open("ab") as log:
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", __name__, str(run.root.absolute()), str(os.getpid())),
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=log,
            start_new_session=True,  # Ctrl-C is ours to handle
        )
    assert process.stdout is not None
    told = asyncio.ensure_future(_told(process.stdout))
    try:
        yield told
    finally:
        told.cancel()
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.wait()


async def _told(output: asyncio.StreamReader) -> str:
    return (await output.read()).decode().strip()


def checkers_of(trial: Trial) -> list[Checker]:
    """Those that have a say before the end.  Raises ValueError for what the trial names and nobody knows."""
    driver = systems.by_name(trial.system, trial.version, trial.options)
    checkers = [checker for workload in workloads_of(trial, driver) for checker in workload.checkers()]
    checkers += [RaftInvariants(atomic=driver.status_is_atomic)] if driver.tells_leader else []
    return [one for one in checkers if isinstance(one.checker if isinstance(one, ScopedChecker) else one, LASTING)]


def violation_in(evidence: Evidence, checkers: Sequence[Checker]) -> str:
    """The first that one of them finds in the beginning of a run; empty where there is none."""
    verdicts = run_checkers(checkers, evidence)
    found = (f"{one.checker}: {one.anomalies[0].message}" for one in verdicts if one.validity is Validity.INVALID)
    return next(found, "")


class Watch:
    """Judges the records of a run that goes on: registers and logs by their latest operations, others by all."""

    def __init__(self, run: RunDirectory) -> None:
        trial = Trial.load(run.trial)
        checkers = checkers_of(trial)
        self._recent = {one.name: found for one in checkers if (found := _by_the_latest(one))}
        self.kept: list[Op] = []  # for the other checkers
        self._others = [one for one in checkers if one.name not in self._recent]
        of_history = [one for one in self._others if not isinstance(one, RaftInvariants)]
        self._kept_prefixes = tuple(one.prefix if isinstance(one, ScopedChecker) else "" for one in of_history)
        self._nodes = tuple(range(1, trial.nodes + 1))
        self._ops, self._statuses = RecordReader(run.history, Op), RecordReader(run.status, StatusSample)
        self._said: list[StatusSample] = []
        self._next = 0.0  # when the others have their turn

    def look(self) -> str:
        """The first violation in what is there by now; empty where there is none."""
        for op in self._ops.more():
            for prefix, recent in self._recent.values():
                if (op.key or "").startswith(prefix):
                    recent.add(op)
            if (op.key or "").startswith(self._kept_prefixes):
                self.kept.append(op)
        for name, (_, recent) in self._recent.items():
            if found := recent.violation():
                return f"{name}: {found}"
        began = time.monotonic()
        if began < self._next:
            return ""
        self._said = self._said[-STATUSES_KEPT:] + self._statuses.more()
        evidence = Evidence(history=History.paired(self.kept, None), statuses=self._said, nodes=self._nodes)
        with contextlib.suppress(OutOfBudget), budget(seconds=CHECK_S_MAX):
            if found := violation_in(evidence, self._others):
                return found
        self._next = time.monotonic() + PAUSE_PER_CHECK * (time.monotonic() - began)
        return ""


def _by_the_latest(checker: Checker) -> tuple[str, RecentRegisters | RecentLogs] | None:
    """What its keys begin with, and what stands in for it; None where it takes the whole history."""
    if isinstance(checker, ScopedChecker) and checker.checker == Linearizability():
        return checker.prefix, RecentRegisters()
    if isinstance(checker, ScopedChecker) and isinstance(checker.checker, PartitionLog):
        return checker.prefix, RecentLogs(checker.checker)
    return None


def first_violation(run: RunDirectory, sleep: Callable[[float], None] = time.sleep) -> str:
    """Waits for one, in the records of a run that goes on."""
    watch = Watch(run)
    while True:
        began = time.process_time()
        if found := watch.look():
            return found
        sleep(max(PAUSE_S, min(PAUSE_PER_CHECK * (time.process_time() - began), PAUSE_S_MAX)))


if __name__ == "__main__":
    die_with_parent(int(sys.argv[2]))()
    os.nice(NICENESS)
    print(first_violation(RunDirectory(Path(sys.argv[1]))), flush=True)
