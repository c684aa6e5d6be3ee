"""Finds out whether a system with its own operations or workloads also has the keys that the default workload needs."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from seatrial.harness.cluster.driver import Driver
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.runners.benches import take_unrecorded
from seatrial.harness.trial.settings.facts import Fact, Topic
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.shrinking.attempts import Attempt, Steps
from seatrial.harness.workloads.registry import Settings
from seatrial.history import OpType

OF_REGISTERS: Final = ("kv", "set")
UNKNOWN_REQUEST: Final = frozenset({400, 404, 405, 501})
_STATUS: Final = re.compile(r"\bHTTP (\d{3})")  # A history keeps only the text of an error.
BRIEF_S: Final = 0.3
PATIENT_S: Final = 3.0  # and two failovers, because a system that reports no status may still be electing
WITHOUT_REGISTERS: Final = "not tested: the workloads kv and set, because the system does not know their requests"


def without_registers(workloads: Sequence[str]) -> tuple[str, ...]:
    return tuple(name for name in workloads if name not in OF_REGISTERS)


def fact_of_client(trial: Trial, driver: Driver) -> Fact | None:
    """Return whether the system has keys, if that is in question and the methods of its client answer it."""
    client = _is_in_question(trial, driver) and Settings(client=trial.client, clients=driver.clients).client_of("kv")
    if not client:
        return None
    has_keys = hasattr(client, "write")
    return Fact.observed(Topic.KEYS, has_keys, f"its client has {'a' if has_keys else 'no'} method `write`")


def probing_keys(trial: Trial, driver: Driver) -> Steps[Fact | None]:
    """Run short trials, if the system may serve only its other workloads. Their problems are no findings."""
    if not _is_in_question(trial, driver):
        return None
    (brief,) = yield [_short(trial, "set", BRIEF_S)]
    if not brief.summary.was_checked:  # Either no node speaks the protocol of kv, or the system does not start.
        other = without_registers(trial.workloads)[0]
        (control,) = yield [_short(trial, other, BRIEF_S)]
        evidence = f"a cluster ran with the workload {other}, but not with set"
        return Fact.observed(Topic.KEYS, False, evidence) if control.summary.was_checked else None
    if _knows_no_writes(brief):
        (patient,) = yield [_short(trial, "set", PATIENT_S + 2 * (driver.failover_time or 0))]
        if _knows_no_writes(patient):
            return Fact.observed(Topic.KEYS, False, "it rejected every write of a key as an unknown request")
    return Fact.observed(Topic.KEYS, True, "it knows the request that writes a key")


def served_workloads(trial: Trial, driver: Driver) -> tuple[str, ...]:
    """Return a trial's default workloads, without those of registers if the system serves only the others."""
    fact = fact_of_client(trial, driver) or take_unrecorded(probing_keys(trial, driver))
    return without_registers(trial.workloads) if fact and fact.value is False else trial.workloads


def _is_in_question(trial: Trial, driver: Driver) -> bool:
    return not driver.default_workloads and without_registers(trial.workloads) not in ((), trial.workloads)


def _knows_no_writes(attempt: Attempt) -> bool:
    """Return whether writes were rejected only as unknown requests. Another status may be a bug, or an election."""
    run = RunDirectory(attempt.directory)
    history = run.load_history() if attempt.summary.was_checked and run.history.exists() else ()  # A pass has none.
    writes = [op for op in history if op.f == "write"]
    if any(op.type is OpType.OK for op in writes):
        return False
    statuses = {int(status) for op in writes for status in _STATUS.findall(op.error or "")}
    return bool(statuses) and statuses <= UNKNOWN_REQUEST


def _short(base: Trial, workload: str, duration_s: float) -> Trial:
    trial = replace(base, workloads=(workload,), faults=(), duration_s=duration_s, convergence_timeout_s=1)
    return replace(trial, rate=20, load_shape="steady", consistency=None, deletions="never", bundle=False)
