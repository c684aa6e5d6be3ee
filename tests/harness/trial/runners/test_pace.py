"""A run gives a reason to leave the engine only if the engine ended it, or refused a call and something went wrong."""

import pytest

from seatrial.checkers.base import Anomaly, Validity, Verdict
from seatrial.checkers.problems import Doubt, DoubtKind
from seatrial.engine.departures import Departures
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.trial.judge.departures import ENGINE, review
from seatrial.harness.trial.judge.result import Result
from seatrial.harness.trial.runners.pace import why_unsuited
from seatrial.history import History

FAILED = Verdict(checker="kv", validity=Validity.INVALID, anomalies=(Anomaly(name="lost-write", message="lost"),))
PASSED = Verdict(checker="kv", validity=Validity.VALID, examined=1)
REFUSAL = Departures(refused=["sendto with MSG_OOB"])


@pytest.mark.parametrize(
    ("departures", "verdict", "reason"),
    [
        (REFUSAL, FAILED, "the engine did not carry out sendto with MSG_OOB, unlike --env local"),
        (REFUSAL, PASSED, ""),
        (Departures(absent=["io_uring_setup"]), FAILED, ""),
        (Departures(), FAILED, ""),
    ],
)
def test_a_checked_run(departures, verdict, reason):
    doubts = Result.of(review(departures, [verdict]), History([])).doubts
    assert why_unsuited(RunSummary(doubts=tuple(doubts))) == reason


def test_a_fault_without_an_effect_is_no_reason_even_after_a_refusal():
    doubts = Doubt(DoubtKind.FAULT_WITHOUT_EFFECT, "kill"), Doubt(DoubtKind.UNDECIDED, REFUSAL.describe(), ENGINE)
    assert why_unsuited(RunSummary(doubts=doubts)) == ""


def test_a_run_that_was_not_checked():
    assert why_unsuited(RunSummary.not_run("it was too slow\nnode 1 logged this", ENGINE)) == "it was too slow"
    assert why_unsuited(RunSummary.not_run("the engine is what this system's command is called")) == ""
