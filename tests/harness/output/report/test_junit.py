"""A verdict as continuous integration reads it."""

from __future__ import annotations

from xml.etree import ElementTree

import msgspec
import pytest

from seatrial.checkers.availability import Availability
from seatrial.checkers.base import Evidence, Validity
from seatrial.harness.output.report.junit import junit
from seatrial.harness.output.report.summary import CheckerSummary
from seatrial.history import History, Op, OpType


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


@pytest.mark.parametrize(("limit_s", "state", "skipped"), [(None, "measured", "1"), (5, "VALID", "0")])
def test_availability_passes_only_if_it_has_a_limit(limit_s, state, skipped):
    write = {"f": "write", "key": "a", "value": 1, "client": 0}
    ops = [Op(type=OpType.INVOKE, index=0, time_ns=0, **write), Op(type=OpType.OK, index=1, time_ns=10, **write)]
    checker = msgspec.to_builtins(Availability(gap_max_s=limit_s).check(Evidence(history=History(ops))))
    checker["validity"] = Validity(checker["validity"]).name
    assert msgspec.convert(checker, CheckerSummary).state == state
    assert ElementTree.fromstring(junit({"checkers": [checker]})).get("skipped") == skipped
