"""Verdicts distinguish a check that passed from a check that was not made."""

from dataclasses import asdict, replace

from seatrial.checkers.base import Anomaly, Validity, Verdict, merge

PASSED = Verdict(checker="passed", validity=Validity.VALID, examined=3)
SKIPPED = Verdict.skipped("skipped", "the system reports no status", ignored=2)


def test_a_valid_verdict_that_examined_nothing_is_not_checked():
    assert Verdict(checker="empty", validity=Validity.VALID, examined=0).not_checked
    assert not PASSED.not_checked
    assert not Verdict(checker="uncounted", validity=Validity.VALID).not_checked


def test_a_skipped_check_neither_passes_nor_fails_a_run():
    assert merge([SKIPPED]) is Validity.UNKNOWN
    assert merge([SKIPPED, PASSED]) is Validity.VALID


def test_a_violation_is_never_displayed_as_not_checked():
    failed = replace(SKIPPED, validity=Validity.INVALID, anomalies=(Anomaly(name="lost-write", message="lost"),))
    assert not failed.not_checked
    assert merge([failed, PASSED]) is Validity.INVALID


def test_the_stored_form_has_the_counts_and_the_reason():
    stored = asdict(SKIPPED)
    assert (stored["examined"], stored["ignored"], stored["not_checked"]) == (0, 2, "the system reports no status")
