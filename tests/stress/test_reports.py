import json
import signal
from xml.etree import ElementTree

import pytest

from seatrial.stress.present.junit import format_junit
from seatrial.stress.reading import last_lines, read
from seatrial.stress.reports import without_events
from seatrial.stress.result import CaseResult, State, StressResult, Symptom


def event(kind, test="", **fields):
    return f"\x1eseatrial {json.dumps({'event': kind, 'test': test, **fields})}\n"


def test_the_events_name_count_and_place_the_tests():
    output = event("began") + "." + event("passed", "a") + event("skipped", "b") + event("expected", "c")
    output += event("started", "d") + event("failed", "d", subtest="i=1", message="lost", file="/p/t.py", line=4)
    output += event("passed", "d", subtest="i=2") + event("passed", "d") + "9 passed in 0.1s\n"
    reading = read(output, 1, ".")
    (failure,) = reading.failures
    assert (failure.identity, failure.subtest, failure.message) == (("d", "t.py:4"), "d/i=1", "d/i=1: t.py:4: lost")
    assert (reading.ran, reading.skipped, reading.expected_failures, reading.passes) == (3, 1, 1, ("a", "d/i=2"))
    assert read(output, 0, ".").failures == ()


def test_a_crash_is_that_of_the_running_test():
    output = event("started", "a") + event("failed", "a") + event("started", "b")
    failures = read(output, -signal.SIGSEGV, ".").failures
    assert [(one.test, one.symptom) for one in failures] == [("a", Symptom.FAILURE), ("b", Symptom.CRASH)]
    assert read(output + event("passed", "b"), 0, ".").running == ""


def test_a_runner_without_tests_has_not_failed():
    reading = read(event("began"), 5, ".")
    assert (reading.failures, reading.ran) == ((), 0)
    assert read(event("rejected", message="no option -z"), 4, ".").usage_error == "no option -z"


def test_no_event_is_shown_and_a_damaged_one_is_ignored():
    output = "one" + event("failed", "\udcff", message="x" * 5000) + " line\n" + '\x1eseatrial {"event": 3}\n'
    assert (without_events(output.encode()), last_lines(output, 2)) == (b"one line\n", ["one line"])
    assert [failure.test for failure in read(output, 1, ".").failures] == ["\udcff"]


@pytest.mark.parametrize(
    ("state", "tags"), [(State.PASSED, ["system-out", "skipped"]), (State.UNKNOWN, ["error", "error"])]
)
def test_junit_has_each_reported_test_of_a_case(state, tags):
    case = CaseResult(name="a.js", group="", state=state, reported_tests={"a": State.PASSED, "b": State.SKIPPED})
    suite = ElementTree.fromstring(format_junit(StressResult(validity="VALID", command=(), seed=1, cases=(case,))))
    assert [(test.get("name"), test[0].tag) for test in suite] == list(zip("ab", tags, strict=True))
