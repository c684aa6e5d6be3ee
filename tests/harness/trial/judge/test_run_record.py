"""observations.json holds what only the live cluster could show, so that `check` reaches the run's verdict."""

import pytest
from tests.harness.trial.judge.records import BOTH, history, load

from seatrial.checkers.base import Anomaly, Evidence, Validity, Verdict
from seatrial.checkers.recovery_audit import AuditRecord, StaleRead
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.checking import Checks, judge
from seatrial.harness.trial.judge.conditions import Claims
from seatrial.harness.trial.judge.run_record import EnvironmentRecord, Observations, RunRecord
from seatrial.history import MalformedRecord

STALE = StaleRead(key="a", written=2, writer=1, read=None, reader=3)
LOST = Verdict(checker="audit", validity=Validity.INVALID, anomalies=(Anomaly(name="lost-write", message="gone"),))


@pytest.mark.parametrize(
    ("observed", "validity"),
    [
        (Observations(claims=Claims(kinds={"kill": ""}, recovery=True)), Validity.VALID),
        (Observations(claims=Claims(kinds={"cut": ""}, unserved="kv", bypasses=["direct"])), Validity.UNKNOWN),
        (Observations(unfinished=["cut short"], host_warning="nearly full"), Validity.UNKNOWN),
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
