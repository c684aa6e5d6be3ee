"""Completes the record of a live cluster and has it judged. Trials and tests both get their results here."""

from __future__ import annotations

from dataclasses import replace

from seatrial.checkers.base import Evidence
from seatrial.checkers.majority import MajorityRecord, limit_for_outages, limit_of
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.output.log_lines import read_logs
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.checking import Checks, judge
from seatrial.harness.trial.judge.dead_threads import dead_threads, excused_threads
from seatrial.harness.trial.judge.outage import outage_logs
from seatrial.harness.trial.judge.result import Result
from seatrial.harness.trial.judge.run_record import Observations, RunRecord, store_crashes
from seatrial.harness.trial.judge.sanitizers import with_sanitizers


def majority_record(driver: Driver, evidence: Evidence, timeout_s: float, holds_s: float = 0) -> MajorityRecord | None:
    """Return the record for a run that planned no wait for a majority, or None if no outage was long enough to judge.

    Args:
        timeout_s: The time that a healed cluster gets to recover.
        holds_s: The time for which threads may still be held once writes stall.
    """
    limit_s = limit_for_outages(evidence, limit_of(timeout_s, driver.failover_time), holds_s)
    return None if limit_s is None else MajorityRecord(limit_s=limit_s)


def with_declarations(observed: Observations, driver: Driver) -> Observations:
    """Add the settings with which a system turns off checks."""
    claims = observed.claims
    if claims is not None and claims.majority is not None:
        claims = replace(claims, majority=replace(claims.majority, declared=driver.majority_serves))
    return replace(
        observed, claims=claims, threads_die_at_eof=driver.threads_die_at_eof, stops_promptly=driver.stops_promptly
    )


def judge_live(record: RunRecord, checks: Checks, run: RunDirectory | None = None, *, store: bool = False) -> Result:
    """Add the contents of the nodes' logs to the record, and judge it.

    Args:
        run: The directory that holds the logs of `record.observed.nodes`, or None if they are not to be read.
        store: Whether to write the record to `run` before the checkers start. This may raise CannotRecord.
    """
    if run is not None:
        record = _with_logs(record, run)
        if store:
            _store(record, run)
    return judge(record, checks)


def _with_logs(record: RunRecord, run: RunDirectory) -> RunRecord:
    observed = record.observed
    environment = with_sanitizers(observed.environment, run, observed.nodes)
    omissions = [*observed.omissions, *excused_threads(run, observed.nodes)]
    deaths = dead_threads(run, observed.nodes, record.evidence.faults, record.exits or ())
    if observed.claims is not None and observed.claims.outage:
        observed = replace(observed, outage_logs=outage_logs(read_logs(run), record.evidence.history))
    return replace(
        record,
        observed=replace(observed, environment=environment, dead_threads=deaths, omissions=omissions),
    )


def _store(record: RunRecord, run: RunDirectory) -> None:
    if record.exits or run.crashes.exists():
        store_crashes(run, record.exits or ())
    record.observed.store(run)
    run.answers.unlink(missing_ok=True)
