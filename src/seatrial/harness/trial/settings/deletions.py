"""Decides which workloads of a trial delete keys, and says why the others do not."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from seatrial.checkers.problems import Omission, OmissionKind
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.workloads.base import Workload
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.history import Op, OpType


def allow_deletions(workloads: Sequence[Workload], trial: Trial, driver: Driver) -> None:
    for workload in _candidates(workloads, trial, driver):
        workload.deletes = not _obstacle(workload, trial, driver)
        workload.must_delete = workload.deletes and trial.deletions == "always"


def omitted_deletions(
    workloads: Sequence[Workload], trial: Trial, driver: Driver, history: Iterable[Op]
) -> list[Omission]:
    """Return an omission if the trial has registers that it should have deleted, and deleted none of them."""
    obstacles = [_obstacle(workload, trial, driver) for workload in _candidates(workloads, trial, driver)]
    if not obstacles:
        return []
    if any(op.f == "delete" and op.type is OpType.OK for op in history):
        return []
    reason = obstacles[0] if all(obstacles) else "a first deletion did not work as expected, or the load had none"
    return [Omission(f"not tested: the deletion of keys, because {reason}", OmissionKind.OPERATION, "delete")]


def _candidates(workloads: Sequence[Workload], trial: Trial, driver: Driver) -> list[KvWorkload]:
    """A search deletes keys wherever it can, and a single run only if the system has declared that it may."""
    is_wanted = trial.has_search_requests or driver.supports_deletion is True
    if not is_wanted or trial.runs_in.is_simulated:
        return []
    return [workload for workload in workloads if isinstance(workload, KvWorkload)]


def _obstacle(workload: KvWorkload, trial: Trial, driver: Driver) -> str:
    if driver.supports_deletion is False:
        return "supports_deletion is false"
    if trial.checkers:
        return f"the checker {trial.checkers[0]} may not know that operation"
    if driver.rolls_back:  # Its digests could seem to differ.
        return "the system rolls back, so its position need not count deletions"
    if reason := workload.why_no_deletions():
        return reason
    if workload.needs_quiet and not driver.supports_deletion:
        return f"with --consistency {workload.consistency}, the system must declare supports_deletion = true"
    if trial.deletions == "never":
        return "the trial has none, as in `doctor`, or after a deletion has failed on a separate cluster"
    return ""
