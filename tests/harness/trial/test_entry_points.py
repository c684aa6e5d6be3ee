"""The same records get the same result from `run`, `check`, the checks during a run, and pytest."""

from dataclasses import replace
from io import StringIO
from types import SimpleNamespace

import pytest

from seatrial.checkers.base import Validity, Verdict
from seatrial.checkers.stops import unspecified
from seatrial.engine.departures import Departures
from seatrial.env import RealClock
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.errors import NodeExited
from seatrial.harness.drivers import registry
from seatrial.harness.output.report.console import Console
from seatrial.harness.output.report.summary import load_summary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.conditions import Claims
from seatrial.harness.trial.judge.run_record import EnvironmentRecord
from seatrial.harness.trial.judge.stored_run import check_run, checkers_of
from seatrial.harness.trial.live.online_check import RecentRecordsCheck
from seatrial.harness.trial.live.phases import Collected, files_of
from seatrial.harness.trial.runners.run import begin, conclude
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.workloads.recorder import Recorder
from seatrial.history import FaultEvent, Op, OpType, StatusSample
from seatrial.scenario import CheckFailed, ScenarioCluster

DRIVER = """
from seatrial.api import Driver, Status

class Strict(Driver):
    def start(self, node):
        return ["true"]

    async def status(self, node):
        return Status(leader=1)

class RollsBack(Strict):
    rolls_back = True
"""


class Idle(Cluster):
    """A cluster that has a driver but no processes."""

    def __init__(self, system):
        super().__init__()
        self.driver, self.nodes, self.unexpected_exits = registry.by_name(system, None, {}), (1,), []


Idle.__abstractmethods__ = frozenset()


def operations(*steps):
    events = [
        {"client": client, "type": kind, "f": f, "key": "kv.0", "value": value}
        for client, (f, value) in enumerate(steps)
        for kind, value in ((OpType.INVOKE, None if f == "read" else value), (OpType.OK, value))
    ]
    return [Op(index=index, time_ns=10 + index, **event) for index, event in enumerate(events)]


def applied(*indexes):
    sample = StatusSample(time_ns=0, node=1, group="g", role="leader", leader=1, incarnation=1)
    return [replace(sample, time_ns=time, last_applied=index) for time, index in enumerate(indexes)]


FRESH = operations(("write", 1), ("write", 2), ("read", 2))
STALE = operations(("write", 1), ("write", 2), ("read", 1))
NOT_UNDONE = FaultEvent(time_ns=1, type="heal", id=0, fault="cut", description="cut", evidence={"undo_failed": True})


def through_run(trial, directory, ops, statuses, faults):
    run = RunDirectory(directory / "run")
    prepared = Prepared.of(trial)
    started, recorder = begin(prepared, run), Recorder(RealClock())
    with files_of(run) as sinks:
        for sink, records in ((sinks.history, ops), (sinks.status, statuses), (sinks.faults, faults)):
            for record in records:
                sink(record)
    recorder.events = len(ops)
    collected = Collected(recorder=recorder, faults=faults, in_files=True, faults_ns=100)
    return conclude(prepared, run, collected, Idle(trial.system), started)


def through_check(trial, directory, *records):
    through_run(trial, directory, *records)
    return check_run(RunDirectory(directory / "run"), allow_code=True)


def through_pytest(trial, directory, ops, statuses, faults):
    cluster = ScenarioCluster(
        Idle(trial.system), SimpleNamespace(clock=RealClock(), env="local", open_load_http=None), seed=0
    )
    for op in ops:
        cluster.records.history.append(op)
    cluster.records.statuses += statuses
    cluster.records.faults += faults
    try:
        cluster.check()
    except CheckFailed as failure:
        return {"validity": max(verdict.validity for verdict in failure.verdicts).name}
    return {"validity": "VALID"}


@pytest.mark.parametrize("entry_point", [through_run, through_check, through_pytest])
@pytest.mark.parametrize(
    ("driver", "records", "expected"),
    [
        ("Strict", (FRESH, applied(8, 10), []), Validity.VALID),
        ("Strict", (STALE, applied(8, 10), []), Validity.INVALID),
        ("Strict", (FRESH, applied(10, 8), []), Validity.INVALID),
        ("RollsBack", (FRESH, applied(10, 8), []), Validity.VALID),
        ("Strict", (FRESH, applied(8, 10), [NOT_UNDONE]), Validity.UNKNOWN),
    ],
    ids=["sound", "stale-read", "index-went-back", "declared-rollback", "fault-not-undone"],
)
def test_the_verdict_does_not_depend_on_the_entry_point(entry_point, driver, records, expected, tmp_path):
    (tmp_path / "mine.py").write_text(DRIVER)
    trial = Trial(system=f"{tmp_path}/mine.py:{driver}", nodes=1, workloads=("kv",))
    assert entry_point(trial, tmp_path, *records)["validity"] == expected.name
    assert bool(RecentRecordsCheck.of(trial).add_records(*records)) is (expected is Validity.INVALID)


def test_a_stored_bank_run_is_checked_without_its_client(tmp_path):
    (tmp_path / "trial.toml").write_text('workloads = "bank"\nclient = "accounts.py:Accounts"\n')
    assert checkers_of(RunDirectory(tmp_path))


def test_a_stored_transaction_run_is_checked_at_its_level_without_its_client(tmp_path):
    source = "from seatrial.api import Client\nclass C(Client):\n    consistency = 'read-committed'\n"
    (tmp_path / "c.py").write_text(source + "    def txn(self, steps): ...\n")
    trial, run = Trial(workloads=("txn",), client=f"{tmp_path}/c.py:C"), RunDirectory(tmp_path / "run")
    begin(Prepared.of(trial), run)
    (scoped,) = checkers_of(run)
    assert scoped.checker.consistency == "read-committed"


def conclude_with(trial, directory, environment=None, **collected):
    run, prepared = RunDirectory(directory / "run"), Prepared.of(trial)
    started, recorder = begin(prepared, run), Recorder(RealClock())
    with files_of(run) as sinks:
        for op in STALE:
            sinks.history(op)
    recorder.events = len(STALE)
    collected = Collected(recorder=recorder, in_files=True, faults_ns=100, **collected)
    return run, conclude(prepared, run, collected, Idle(trial.system), started, environment)


@pytest.mark.parametrize(("refused", "validity"), [([], "INVALID"), (["splice"], "UNKNOWN")])
def test_check_knows_what_only_the_live_cluster_showed(refused, validity, tmp_path):
    (tmp_path / "mine.py").write_text(DRIVER)
    trial = Trial(system=f"{tmp_path}/mine.py:Strict", nodes=1, workloads=("kv",))
    audit = Verdict(checker="recovery-audit", validity=Validity.UNKNOWN, reason="refused")
    live = {
        "crashes": [NodeExited("node 1", 3, "panic")],
        "observed": Claims(audit=audit),
        "stops": unspecified(["late"]),
    }
    run, verdict = conclude_with(trial, tmp_path, EnvironmentRecord(departures=Departures(refused)), **live)
    assert verdict["validity"] == validity
    assert check_run(run, allow_code=True)["checkers"] == verdict["checkers"]
    run.observations.unlink()  # as in a run of release 0.4.0
    assert check_run(run, allow_code=True)["validity"] == validity


@pytest.mark.slow
@pytest.mark.parametrize(
    "fields",
    [
        "ops=(1,), detail={'acknowledgements': 3}",
        "ops=[run.history[0]], key=7, time_ns=1.5, detail={(1, 2): {object()}}",
        "ops=(10**9,), detail={'because': 5, 'core': 1, 'edges': [1]}",
    ],
    ids=["count", "types", "reserved-keys"],
)
def test_no_description_prevents_the_verdict_of_a_users_checker(fields, tmp_path):
    anomaly = f"Anomaly(name='lost', message='gone', {fields})"
    source = f"from seatrial.api import Anomaly\ndef objects(run):\n    yield {anomaly}"
    (tmp_path / "mine.py").write_text(source + DRIVER)
    checkers = (f"{tmp_path}/mine.py:objects",)
    trial = Trial(system=f"{tmp_path}/mine.py:Strict", nodes=1, workloads=("set",), checkers=checkers)
    run, verdict = conclude_with(trial, tmp_path)
    Console(printed := StringIO()).verdict(verdict)
    assert verdict["validity"] == load_summary(run.verdict).validity == "INVALID"
    assert "INVALID" in printed.getvalue() and "gone" in printed.getvalue()
    assert run.report.exists() or verdict["report_errors"]
