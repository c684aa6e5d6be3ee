"""Lost writes are reported at every isolation level, with a count and a time span."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from seatrial.checkers.base import Evidence, Validity, Verdict
from seatrial.checkers.registry import by_model
from seatrial.checkers.txn.levels import LEVELS
from seatrial.checkers.verdict_text import anomaly_count
from seatrial.harness.trial.judge.result import Result
from seatrial.harness.workloads.key_scope import ScopedChecker
from seatrial.history import History, Op, OpType

SECOND = 10**9


def run(checker: Any, *operations: tuple[Any, ...], faults_s: int = 6, has_final_reads: bool = True) -> Verdict:
    """Check `(f, value[, outcome])` operations that run one after the other, each for two seconds."""
    history = History()
    for client, (f, value, *outcome) in enumerate(operations):
        for kind in (OpType.INVOKE, OpType(*outcome or ["ok"])):
            at = len(history)
            history.append(Op(index=at, time_ns=at * SECOND, client=client, type=kind, f=f, key="w.k", value=value))
    scoped = ScopedChecker(checker, "w", "w.", has_final_reads)
    return scoped.check(Evidence(history=history, duration_ns=faults_s * SECOND))


def appends(*outcomes: str) -> list[tuple[Any, ...]]:
    return [("txn", [["append", "x", value]], outcome) for value, outcome in enumerate(outcomes, 1)]


def read(*values: int) -> tuple[Any, ...]:
    return "txn", [["r", "x", [*values]]]


@pytest.mark.parametrize("level", LEVELS)
def test_lost_appends_are_invalid_at_every_level(level: str) -> None:
    checker = replace(by_model("list-append"), consistency=level)
    assert run(checker, *appends("ok", "ok", "ok"), read(1, 2, 3)).validity is Validity.VALID
    assert run(checker, *appends("ok", "info", "fail"), read(1)).validity is Validity.VALID
    verdict = run(checker, *appends("ok", "ok", "ok"), read(1))
    assert verdict.validity is Validity.INVALID
    assert verdict.stats["anomalies"]["lost-write"] == 2
    assert verdict.anomalies[0].message == (
        "2 of 3 acknowledged writes are missing from the final reads (acknowledged at 3.000 s to 5.000 s): "
        "key x lost the values 2, 3"
    )


def test_a_stale_read_is_not_a_lost_write() -> None:
    checker, writes = replace(by_model("list-append"), consistency="serializable"), appends("ok", "ok", "ok")
    assert run(checker, *writes, read(1, 2, 3), read(1)).validity is Validity.VALID  # one replica lags
    assert run(checker, *writes, read(1), faults_s=8).validity is Validity.VALID  # before recovery
    assert run(checker, *writes, read(1), has_final_reads=False).validity is Validity.VALID
    assert run(checker, *writes, read(1, 2, 3), read(1), faults_s=8).validity is Validity.INVALID


def test_a_register_loses_the_writes_after_its_final_value() -> None:
    writes = [("write", 1), ("cas", [1, 2]), ("write", 3)]
    assert run(by_model("kv"), *writes, ("read", 3)).validity is Validity.VALID
    for final, lost in ((1, 2), (None, 3)):
        verdict = run(by_model("kv"), *writes, ("read", final))
        assert verdict.stats["anomalies"] == {"nonlinearizable": 1, "lost-write": lost}
        assert [one.detail.get("caused_by") for one in verdict.anomalies] == [None, "lost-write"]
        assert anomaly_count(verdict.stats, len(verdict.anomalies)) == lost
    assert run(by_model("kv"), *writes, ("read", 9)).stats["anomalies"] == {"nonlinearizable": 1}


def test_a_scoped_verdict_counts_and_names_what_it_ignored() -> None:
    verdict = run(by_model("kv"), ("write", 1), ("increment", 1), ("read", 1))
    assert (verdict.examined, verdict.ignored, verdict.unknown_operations) == (2, 1, ("increment",))


@pytest.mark.parametrize(("later", "is_stale_read"), [(1, True), (None, False)])
def test_a_read_is_no_consequence_of_a_loss_if_a_later_read_returns_what_it_missed(
    later: int | None, is_stale_read: bool
) -> None:
    operations = [("write", 1), ("read", None), ("read", later), ("write", 2), ("read", later)]
    verdict = run(by_model("cas-register"), *operations, faults_s=8)
    problems = {signature.anomaly: one for signature, one in Result.of([verdict], History()).problems.items()}
    assert list(problems) == (["lost-write", "nonlinearizable"] if is_stale_read else ["lost-write"])
    if is_stale_read:
        stale = problems["nonlinearizable"]
        assert stale.is_stale_read and stale.message.endswith("a later read returned 1, so that value was not lost")
