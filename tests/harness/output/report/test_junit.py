"""A verdict as continuous integration reads it."""

from __future__ import annotations

from xml.etree import ElementTree

from seatrial.harness.output.report.junit import junit


def test_each_checker_is_a_test_case_and_only_valid_passes() -> None:
    lost = {"name": "lost-write", "message": "<b>gone\x00</b>"}
    checkers = [
        {"checker": "kv", "validity": "INVALID", "anomalies": [lost], "reason": ""},
        {"checker": "log", "validity": "UNKNOWN", "anomalies": [], "reason": "nothing to check"},
        {"checker": "processes", "validity": "VALID", "anomalies": [], "reason": ""},
    ]
    suite = ElementTree.fromstring(junit({"checkers": checkers, "replay": "seatrial run --seed 1"}))
    assert (suite.get("tests"), suite.get("failures"), suite.get("errors")) == ("3", "1", "1")
    failure, error, valid = suite
    assert failure[0].get("message") == "lost-write: <b>gone�</b>" and "--seed 1" in (failure[0].text or "")
    assert error[0].get("message") == "nothing to check" and not list(valid)


def test_a_run_without_a_verdict_is_an_error() -> None:
    (case,) = ElementTree.fromstring(junit({"validity": "UNKNOWN", "reason": "could not run"}))
    assert (case[0].tag, case[0].get("message")) == ("error", "could not run")


def test_a_check_that_was_not_made_is_skipped():
    checkers = [{"checker": "raft-invariants", "validity": "VALID", "not_checked": "no terms"}]
    suite = ElementTree.fromstring(junit({"checkers": checkers}))
    assert (suite.get("skipped"), suite[0][0].tag) == ("1", "skipped")
