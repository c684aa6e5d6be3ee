"""The fields of verdict.json."""

from __future__ import annotations

from pathlib import Path

from seatrial.checkers.base import Anomaly, Evidence, Validity, Verdict
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.result import Result
from seatrial.harness.trial.judge.verdict import document, fault_counts
from seatrial.harness.trial.settings.model import Trial
from seatrial.history import FaultEvent, History, Op, OpType

TRIAL = Trial(faults=("kill:leader", "pause"), workloads=("kv",), seed=5)


def history(*kinds: OpType) -> History:
    return History(Op(index=i, time_ns=i, client=0, type=kind, f="write") for i, kind in enumerate(kinds))


def fault(kind: str, number: int, *, bit: bool) -> list[FaultEvent]:
    return [
        FaultEvent(time_ns=1, type="inject", id=number, fault=kind, description=kind),
        FaultEvent(time_ns=2, type="heal", id=number, fault=kind, description=kind, bit=bit),
    ]


def test_faults_are_counted_by_kind() -> None:
    events = [*fault("kill", 0, bit=True), *fault("kill", 1, bit=False)]
    assert fault_counts(events) == ({"kill": 2}, {"kill": 1})


def test_the_document_takes_the_worst_verdict_and_says_how_to_replay(tmp_path: Path) -> None:
    evidence = Evidence(history=history(OpType.INVOKE, OpType.OK))
    verdicts = [
        Verdict(checker="a", validity=Validity.VALID),
        Verdict(checker="b", validity=Validity.INVALID, anomalies=(Anomaly(name="lost-write", message="gone"),)),
        Verdict(checker="c", validity=Validity.UNKNOWN, reason="too large"),
    ]
    run = RunDirectory(tmp_path)
    whole = document(
        trial=TRIAL, run=run, result=Result.of(verdicts, evidence.history), evidence=evidence, started="2026-01-01"
    )
    assert whole["validity"] == "INVALID"
    assert whole["replay"] == TRIAL.command(run.trial)
    assert [c["validity"] for c in whole["checkers"]] == ["VALID", "INVALID", "UNKNOWN"]
    assert whole["stats"]["ok"] == 1
