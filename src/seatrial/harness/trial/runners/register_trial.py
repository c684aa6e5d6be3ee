"""Finds out whether a system with its own operations or workloads also has the keys that the default workload needs."""

from __future__ import annotations

import re
import tempfile
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from seatrial.harness.cluster.driver import Driver
from seatrial.harness.drivers import registry as systems
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.runners.finished import Finished
from seatrial.harness.trial.runners.repeat import Job, Repeats, run_jobs
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.workloads.registry import Settings
from seatrial.history import OpType

OF_REGISTERS: Final = ("kv", "set")
UNKNOWN_REQUEST: Final = frozenset({400, 404, 405, 501})
_STATUS: Final = re.compile(r"\bHTTP (\d{3})")  # A history keeps only the text of an error.
BRIEF_S: Final = 0.3
PATIENT_S: Final = 3.0  # and two failovers, because a system that reports no status may still be electing
WITHOUT_REGISTERS: Final = "not tested: the workloads kv and set, because the system does not know their requests"


def served_workloads(trial: Trial, driver: Driver, on: str | None = None) -> tuple[str, ...]:
    """Return a trial's default workloads, without those of registers if the system serves only the others.

    This may run short trials, on the Dask scheduler `on` if there is one. Their problems are no findings.
    """
    others = tuple(name for name in trial.workloads if name not in OF_REGISTERS)
    is_declared = driver.default_workloads or systems.is_named(trial.system)
    if is_declared or others in ((), trial.workloads):
        return trial.workloads
    if client := Settings(client=trial.client, clients=driver.clients).client_of("kv"):
        return trial.workloads if hasattr(client, "write") else others
    brief = _run(trial, "set", BRIEF_S, on)
    if not brief.summary.was_checked:  # Either no node speaks the protocol of kv, or the system does not start.
        return others if _run(trial, others[0], BRIEF_S, on).summary.was_checked else trial.workloads
    patient_s = PATIENT_S + 2 * (driver.failover_time or 0)
    has_no_keys = brief.examination and _run(trial, "set", patient_s, on).examination
    return others if has_no_keys else trial.workloads


def _knows_no_writes(run: RunDirectory, summary: RunSummary) -> bool:
    """Return whether writes were rejected only as unknown requests. Another status may be a bug, or an election."""
    history = run.load_history() if summary.was_checked else ()
    writes = [op for op in history if op.f == "write"]
    if any(op.type is OpType.OK for op in writes):
        return False
    statuses = {int(status) for op in writes for status in _STATUS.findall(op.error or "")}
    return bool(statuses) and statuses <= UNKNOWN_REQUEST


def _run(base: Trial, workload: str, duration_s: float, on: str | None) -> Finished:
    trial = replace(base, workloads=(workload,), faults=(), duration_s=duration_s, convergence_timeout_s=1)
    trial = replace(trial, rate=20, load_shape="steady", consistency=None, deletions="never", bundle=False)
    with tempfile.TemporaryDirectory(prefix="seatrial-registers-", ignore_cleanup_errors=True) as directory:
        Path(directory).chmod(0o711)  # A node may run as another user.
        ((_, run),) = run_jobs(
            [Job(trial, trial.seed, _knows_no_writes, completes=False)], Repeats(runs=1, on=on), Path(directory)
        )
    return run
