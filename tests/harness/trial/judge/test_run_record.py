"""observations.json holds what only the live cluster could show, so that `check` reaches the run's verdict."""

import json

import pytest
from tests.harness.trial.judge.records import BOTH, history, load

from seatrial.checkers.base import Anomaly, Evidence, Validity, Verdict
from seatrial.checkers.recovery_audit import AuditRecord, StaleRead
from seatrial.checkers.stops import Stop, StopKind, unspecified
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.checking import Checks, judge
from seatrial.harness.trial.judge.conditions import Claims
from seatrial.harness.trial.judge.run_record import FORMAT, EnvironmentRecord, Observations, RunRecord
from seatrial.history import MalformedRecord

STALE = StaleRead(key="a", written=2, writer=1, read=None, reader=3)
LOST = Verdict(checker="audit", validity=Validity.INVALID, anomalies=(Anomaly(name="lost-write", message="gone"),))


@pytest.mark.parametrize(
    ("observed", "validity"),
    [
        (Observations(claims=Claims(kinds={"kill": ""}, recovery=True)), Validity.VALID),
        (Observations(claims=Claims(kinds={"cut": ""}, unserved="kv", bypasses=["direct"])), Validity.UNKNOWN),
        (Observations(stops=unspecified(["cut short"]), host_warning="nearly full"), Validity.UNKNOWN),
        (Observations(claims=Claims(audit_record=AuditRecord(stale_reads=[STALE]))), Validity.INVALID),
        (Observations(claims=Claims(audit=LOST, outage="no write")), Validity.INVALID),
        (Observations(environment=EnvironmentRecord(verdicts=[LOST])), Validity.INVALID),
    ],
)
def test_stored_observations_give_the_result_of_the_run(observed, validity, tmp_path):
    run, evidence = RunDirectory(tmp_path), Evidence(history=history(*load()), faults=BOTH)
    observed.store(run)
    live, stored = (judge(RunRecord(evidence, [], one), Checks()) for one in (observed, Observations.load(run)))
    assert stored == live and live.validity is validity


@pytest.mark.parametrize("count", [0, 7])
def test_failed_writes_that_the_audit_could_not_check_are_listed(count):
    observed = Observations(claims=Claims(audit_record=AuditRecord(unchecked_writes=count)))
    result = judge(RunRecord(Evidence(history=history(*load()), faults=BOTH), [], observed), Checks())
    assert result.validity is Validity.VALID
    assert ("whether 7 failed writes left a key locked" in str(result)) is bool(count)


def test_a_detail_that_is_not_json_does_not_lose_the_record(tmp_path):
    anomaly = Anomaly(name="mine", message="odd", detail={"value": range(3)})
    audit = Verdict(checker="audit", validity=Validity.INVALID, anomalies=(anomaly,))
    Observations(claims=Claims(audit=audit)).store(RunDirectory(tmp_path))
    (stored,) = Observations.load(RunDirectory(tmp_path)).claims.audit.anomalies
    assert stored.detail == {"value": "range(0, 3)"}


def test_a_stop_keeps_its_kind_and_one_that_was_stored_as_text_has_none(tmp_path):
    run, stop = RunDirectory(tmp_path), Stop(StopKind.NODE_LOST, "cut short", (2,))
    Observations(stops=[stop]).store(run)
    assert Observations.load(run).stops == [stop]
    run.observations.write_text('{"format": 1, "unfinished": ["cut short"]}')
    assert Observations.load(run).stops == [Stop(StopKind.UNSPECIFIED, "cut short")]


def test_the_stored_threads_of_a_hang_are_read_without_their_earlier_blame(tmp_path):
    run, waiters = RunDirectory(tmp_path), [[2, [], "a lock", 3, True, True, False]]
    run.observations.write_text(json.dumps({"format": 1, "edition": "0.9", "environment": {"waiters": waiters}}))
    (group,) = Observations.load(run).environment.waiters
    assert (group.node, group.count_of_threads, group.is_blamed) == (2, 3, True)


@pytest.mark.parametrize(("key", "declared"), [("problems", True), ("edition_warnings", True), ("other", None)])
def test_an_undeclared_majority_is_assumed_only_if_the_stored_verdict_assumed_it(key, declared, tmp_path):
    run = RunDirectory(tmp_path)
    run.observations.write_text('{"format": 1, "claims": {"majority": {"limit_s": 30, "declared": null}}}')
    run.verdict.write_text(json.dumps({key: [{"signature": {"anomaly": "majority-stalls"}, "message": ""}]}))
    assert Observations.load(run).claims.majority.declared is declared


def test_a_later_format_is_rejected(tmp_path):
    run = RunDirectory(tmp_path)
    Observations(format=FORMAT + 1).store(run)
    with pytest.raises(MalformedRecord, match="upgrade Seatrial"):
        Observations.load(run)


def test_a_run_that_was_cut_short_has_no_observations(tmp_path):
    assert Observations.load(RunDirectory(tmp_path)) is None


@pytest.mark.parametrize(
    "content", [b"", b'{"events": 1', b'{"events": "many"}', b"[]", b"\xff", b"[" * 100_000], ids=range(6)
)
def test_a_damaged_file_is_named(content, tmp_path):
    run = RunDirectory(tmp_path)
    run.observations.write_bytes(content)
    with pytest.raises(MalformedRecord, match=r"observations\.json"):
        Observations.load(run)
