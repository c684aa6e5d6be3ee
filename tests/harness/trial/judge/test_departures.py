"""A run that is not VALID names the engine's departures from Linux, and a refusal is never blamed on the system."""

import pytest

from seatrial.checkers.base import Anomaly, Validity, Verdict, merge
from seatrial.engine.departures import Departures
from seatrial.harness.trial.judge.departures import review

PASSED = Verdict(checker="kv", validity=Validity.VALID)
UNDECIDED = Verdict(checker="set", validity=Validity.UNKNOWN, reason="no write succeeded")
FAILED = Verdict(checker="set", validity=Validity.INVALID, anomalies=(Anomaly(name="lost-write", message="lost"),))


def test_a_valid_run_and_a_run_without_departures_are_unchanged():
    assert review(Departures(["sendto with MSG_OOB"], ["splice"]), [PASSED]) == [PASSED]
    assert review(Departures(), [FAILED]) == [FAILED]


@pytest.mark.parametrize("verdict", [UNDECIDED, FAILED])
def test_an_optional_feature_is_named_but_excuses_nothing(verdict):
    kept, remark = review(Departures(absent=["splice"]), [verdict])
    assert kept == verdict
    assert "lacks splice" in remark.reason


def test_a_violation_after_a_refusal_is_unknown():
    passed, excused, remark = review(Departures(refused=["sendto with MSG_OOB"]), [PASSED, FAILED])
    assert passed == PASSED
    assert merge([excused, remark]) is Validity.UNKNOWN
    assert "lost-write" in excused.reason
    assert "sendto with MSG_OOB" in remark.reason


def test_a_pass_names_the_code_for_which_the_program_used_a_fallback():
    departures = Departures(refused=["sendto with MSG_OOB"], absent=["rseq", "io_uring_setup"])
    assert departures.with_fallback == ["sendto with MSG_OOB", "io_uring_setup"]
