"""Checks what a run recorded, either when it ends or from the files of a run that was cut short.

Invariant: a failure that the host caused, such as a full disk or an external signal, is never reported as a violation.
"""

from __future__ import annotations

import errno
import os
import platform
import shutil
import signal
from collections.abc import Sequence

from seatrial import __version__
from seatrial.checkers.availability import Availability
from seatrial.checkers.base import Anomaly, Checker, Evidence, Validity, Verdict, merge, run_checkers
from seatrial.checkers.catch_up import CatchUp
from seatrial.checkers.raft_invariants import RaftInvariants
from seatrial.checkers.registry import by_model
from seatrial.checkers.replica_equality import ReplicaEquality
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.cluster.errors import NodeExited
from seatrial.harness.rundir import RunDirectory
from seatrial.harness.trial.cross_check import discount_harness_outages, find_contradictions, find_failed_undos
from seatrial.harness.trial.model import Trial
from seatrial.harness.trial.reached import count_log_lines
from seatrial.harness.trial.verdict import check_assumptions, document
from seatrial.harness.workloads.base import Workload
from seatrial.harness.workloads.registry import by_names
from seatrial.harness.workloads.user_workload import check_at_level
from seatrial.history import Json, StatusSample
from seatrial.inputs import plugins

FULL = tuple(os.strerror(number).lower() for number in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG))
ROOM_MIN = 64 << 20  # With less free space than this, the built-in server rejects records.
# An exit by one of these signals was caused from outside the process.
FROM_OUTSIDE = (signal.SIGKILL, signal.SIGTERM, signal.SIGINT, signal.SIGHUP)


def judge(
    trial: Trial,
    run: RunDirectory,
    workloads: Sequence[Workload],
    evidence: Evidence,
    driver: Driver,
    started: str,
    more: Sequence[Verdict],
    unfinished: Sequence[str],
) -> dict[str, Json]:
    """Run all checkers on a run's records, and return the content of verdict.json.

    `started` is the run's start time. `more` holds additional verdicts to include. `unfinished` lists the reasons why
    the run is incomplete, if it is.
    """
    checkers: list[Checker] = [checker for workload in workloads for checker in workload.checkers()]
    checkers += [by_model(name) for name in trial.checkers]
    checkers += cluster_checkers(trial, driver, evidence.statuses)
    found = discount_harness_outages([*run_checkers(checkers, evidence), *more], evidence)
    unfinished = [*unfinished, *find_contradictions(evidence), *find_failed_undos(evidence)]
    if merge(found) is Validity.UNKNOWN and (full := nearly_full(run)):
        unfinished = [*unfinished, full]
    verdicts = [*found, check_assumptions(trial, evidence, unfinished)]
    versions = {"seatrial": __version__, "python": platform.python_version(), "host": _host()}
    versions = ({driver.name: driver.version} if driver.version else {}) | versions
    verdict = document(trial=trial, run=run, verdicts=verdicts, evidence=evidence, started=started)
    if pattern := driver.log_events.get("snapshot-installed"):
        verdict["reached"]["snapshots_installed"] = count_log_lines(run, evidence.nodes, pattern)
    return verdict | {"versions": versions, "documented": _documented(driver, verdicts, evidence)}


def _host() -> str:
    return f"{platform.system()} {platform.release()} {platform.machine()}"


def cluster_checkers(trial: Trial, driver: Driver | None, statuses: Sequence[StatusSample]) -> list[Checker]:
    """Return the checkers of the cluster as a whole, such as availability, which run with every workload.

    If `driver` is None, the checkers that examine node statuses are omitted.
    """
    checkers: list[Checker] = []
    if driver is not None:
        has_indexes = driver.status_is_atomic or any(sample.last_applied is not None for sample in statuses)
        has_digests = driver.gives_digests or any(sample.digest is not None for sample in statuses)
        checkers += status_checkers(driver)
        checkers += [ReplicaEquality()] if has_indexes and has_digests else []
        # The built-in server needs no CatchUp. Its statuses always include digests, so ReplicaEquality covers it.
        if (has_indexes or has_digests) and trial.nodes > 1 and trial.system != "own":
            checkers.append(CatchUp(rolls_back=driver.rolls_back))
    return [*checkers, Availability(gap_max_s=trial.unavailability_max_s)]


def status_checkers(driver: Driver) -> list[Checker]:
    """Return the checkers of node statuses that can also run while a trial is in progress."""
    rolls_back = driver.rolls_back
    return [RaftInvariants(atomic=driver.status_is_atomic, rolls_back=rolls_back)] if driver.tells_leader else []


def _documented(driver: Driver, verdicts: Sequence[Verdict], evidence: Evidence) -> list[dict[str, Json]]:
    """Return the statements in the system's documentation that allow the anomalies that were found."""
    faults = {event.fault for event in evidence.faults if event.type == "inject"}
    names = dict.fromkeys(one.name for v in verdicts if v.validity is Validity.INVALID for one in v.anomalies)
    statements: dict[str, list[str]] = {}
    for name in names:
        try:
            statement = driver.documented(name, faults)
        except Exception as error:  # A mistake in a user's driver must not lose the verdict.
            statement = f"the driver's method `documented` failed: {plugins.where(error)}"
        if statement:
            statements.setdefault(str(statement), []).append(name)
    return [{"anomalies": anomalies, "statement": statement} for statement, anomalies in statements.items()]


def nearly_full(run: RunDirectory) -> str | None:
    """Return a warning if the disk that holds the run's files is nearly full, otherwise None."""
    free = shutil.disk_usage(run.root).free
    return (
        f"the disk of {run.root} has {free >> 20} MB free, which may make the nodes reject writes"
        if free < ROOM_MIN
        else None
    )


def workloads_of(trial: Trial, driver: Driver) -> tuple[Workload, ...]:
    """Create the trial's workloads for a run on real processes. Raises ValueError."""
    names = ",".join(trial.workloads)
    workloads = by_names(names, read_from=trial.read_from, client=trial.client, clients=driver.clients)
    check_at_level(workloads, trial.consistency)
    return workloads


def verdict_of_exits(exits: Sequence[NodeExited]) -> Verdict:
    """Return a verdict in which each unexpected process exit is a violation.

    An exit that the host caused, for example through a full disk, gives UNKNOWN instead.
    """
    causes = [_cause_outside(exit) for exit in exits]
    anomalies = tuple(
        Anomaly(name="process-crashed", message=exit.summary, detail={"log_tail": exit.log_tail})
        for exit, cause in zip(exits, causes, strict=True)
        if cause is None
    )
    reason = "; ".join(cause for cause in causes if cause is not None)
    validity = Validity.INVALID if anomalies else Validity.UNKNOWN if reason else Validity.VALID
    return Verdict(checker="processes", validity=validity, anomalies=anomalies, reason=reason)


def _cause_outside(exit: NodeExited) -> str | None:
    if exit.cause is not None:
        return exit.cause
    if -exit.exit_status in FROM_OUTSIDE:
        name = signal.Signals(-exit.exit_status).name
        return f"{exit.who} was killed by {name} from outside this run, possibly by the out-of-memory killer"
    if any(word in exit.log_tail.lower() for word in FULL):
        return f"{exit.who} exited because its disk was full"
    return None
