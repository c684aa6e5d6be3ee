"""Checks for violations during a run, so that the run can end at the first one.

A separate process reads the records as they are written and checks the most recent ones (`checkers.recent`), so a
violation is reported within a second regardless of the length of the run. The process runs at low priority and sleeps
between checks, so it barely affects clients and nodes. Under the engine, where a replay must end at the same moment,
the harness makes the check itself.

Invariant: only violations that no later event can undo are reported. The verdict is still computed from the whole run.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import sys
import time
from collections.abc import AsyncIterator, Callable, Sequence
from pathlib import Path
from typing import Final, Self

from seatrial.checkers.base import Evidence, Validity
from seatrial.checkers.budget import OutOfBudget, budget
from seatrial.checkers.online import KEPT, recent_of
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.drivers import registry as systems
from seatrial.harness.environments.local.process import die_with_parent
from seatrial.harness.output.report.loading import RecordReader
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.checking import Checks, status_checkers
from seatrial.harness.trial.live.audit import linearizable
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.sizing import workloads_of
from seatrial.harness.workloads.base import Workload
from seatrial.harness.workloads.key_scope import ScopedChecker
from seatrial.history import FaultEvent, History, Op, StatusSample
from seatrial.lifetimes.cancellation import cancel_and_wait

PAUSE_S: Final = 0.3
PAUSE_S_MAX: Final = 0.6
PAUSE_PER_CHECK: Final = 4
INLINE_PAUSE_NS: Final = 1_000_000_000
CHECK_S_MAX: Final = 20.0
STATUSES_KEPT: Final = 3_000
NICENESS: Final = 10
# Starting the process costs more than ending a short run early would save, unless that run is overdue.
SHORT_RUN_S: Final = 8.0
OVERDUE_S: Final = 15.0


@contextlib.asynccontextmanager
async def checked_online(run: RunDirectory, duration_s: float) -> AsyncIterator[asyncio.Future[str]]:
    """Check the run for violations in a separate process until the `async with` block ends.

    Yields a future that resolves to a description of the first violation, or to "" if the checking process fails.
    """
    violation = asyncio.ensure_future(_check(run, OVERDUE_S if duration_s < SHORT_RUN_S else 0))
    try:
        yield violation
    finally:
        await cancel_and_wait([violation])


async def _check(run: RunDirectory, delay_s: float) -> str:
    await asyncio.sleep(delay_s)
    with run.client_log.open("ab") as log:
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", __name__, str(run.root.absolute()), str(os.getpid())),
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=log,
            start_new_session=True,  # Ctrl-C must reach only the harness, which then stops the child.
        )
    assert process.stdout is not None
    try:
        return (await process.stdout.read()).decode().strip()
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.wait()


class RecentRecordsCheck:
    """Checks the most recent records of a run in progress."""

    def __init__(
        self, driver: Driver, workloads: Sequence[Workload], nodes: int, kept: int = KEPT, limit_s: float | None = None
    ) -> None:
        """Create the checkers. Each one examines only the most recent `kept` events, for at most `limit_s`."""
        self.watched = [
            (one, recent)
            for one in Checks.of(driver, workloads).history
            if isinstance(one, ScopedChecker) and (recent := recent_of(one.checker, kept)) is not None
        ]
        self._of_statuses = Checks(cluster=status_checkers(driver))
        self._nodes = tuple(range(1, nodes + 1))
        self._limit_s = limit_s
        self._statuses: list[StatusSample] = []
        self._faults: list[FaultEvent] = []  # A fault may wipe a node, whose term then starts again.

    @classmethod
    def of(cls, trial: Trial, kept: int = KEPT) -> Self:
        """Return the check of a trial. Raises ValueError if the trial names an unknown system or workload."""
        driver = systems.by_name(trial.system, trial.version, trial.options)
        return cls(driver, workloads_of(trial, driver), trial.nodes, kept, CHECK_S_MAX)

    def add_records(
        self, ops: Sequence[Op], statuses: Sequence[StatusSample], faults: Sequence[FaultEvent] = ()
    ) -> str:
        """Check newly recorded operations, node statuses and fault events.

        Returns a description of the first violation found, or "" if there is no violation.
        """
        for checker, recent in self.watched:
            for op in ops:
                if (op.key or "").startswith(checker.prefix):
                    recent.add(op)
            with contextlib.suppress(OutOfBudget), budget(seconds=self._limit_s):
                if found := recent.violation():
                    return f"{checker.name}: {found}"
        self._statuses = [*self._statuses[-STATUSES_KEPT:], *statuses]
        self._faults += faults
        if not (statuses and self._of_statuses.cluster):
            return ""
        evidence = Evidence(history=History(), statuses=self._statuses, faults=self._faults, nodes=self._nodes)
        verdicts = self._of_statuses.judge(evidence)
        broken = (one for one in verdicts if one.validity is Validity.INVALID)
        return next((f"{one.checker}: {one.anomalies[0].message}" for one in broken), "")


class InlineCheck:
    """Checks the registers and the statuses as they are recorded. It sets no timer, so it changes no execution.

    The other checkers examine thousands of events each time, which would cost more than an early end saves.

    Attributes:
        violation: A future that resolves to a description of the first violation.
    """

    def __init__(self, driver: Driver, workloads: Sequence[Workload], nodes: int) -> None:
        self.violation: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self._check = RecentRecordsCheck(driver, linearizable(workloads), nodes)
        self._ops: list[Op] = []
        self._statuses: list[StatusSample] = []
        self._faults: list[FaultEvent] = []
        self._due_ns = 0

    def add(self, record: Op | StatusSample | FaultEvent) -> None:
        """Take the next record, and check the new ones if that is due."""
        if self.violation.done():
            return
        if isinstance(record, Op):
            self._ops.append(record)
        elif isinstance(record, StatusSample):
            self._statuses.append(record)
        else:
            self._faults.append(record)
        if record.time_ns < self._due_ns:
            return
        self._due_ns = record.time_ns + INLINE_PAUSE_NS
        found = self._check.add_records(self._ops, self._statuses, self._faults)
        self._ops, self._statuses, self._faults = [], [], []
        if found:
            self.violation.set_result(found)


def first_violation(run: RunDirectory, sleep: Callable[[float], None] = time.sleep) -> str:
    """Wait for a violation in the records of a run in progress, and return it."""
    watch = RecentRecordsCheck.of(Trial.load(run.trial))
    ops, statuses = RecordReader(run.history, Op), RecordReader(run.status, StatusSample)
    faults = RecordReader(run.faults, FaultEvent)
    while True:
        began = time.process_time()
        if found := watch.add_records(ops.more(), statuses.more(), faults.more()):
            return found
        sleep(max(PAUSE_S, min(PAUSE_PER_CHECK * (time.process_time() - began), PAUSE_S_MAX)))


if __name__ == "__main__":
    die_with_parent(int(sys.argv[2]))()
    os.nice(NICENESS)
    print(first_violation(RunDirectory(Path(sys.argv[1]))), flush=True)
