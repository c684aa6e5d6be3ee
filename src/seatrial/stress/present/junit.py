"""Formats a `StressResult` as JUnit XML, with a test case for each test."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final
from xml.etree import ElementTree

from seatrial.stress.present.wording import (
    command_for,
    describe_callers,
    describe_comparison,
    describe_need,
    describe_rate,
    describe_stuck,
)
from seatrial.stress.result import CaseResult, Finding, State, StressResult
from seatrial.text.wording import plural

NOT_IN_XML: Final = re.compile("[^\t\n\r\x20-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")


def format_junit(result: StressResult) -> bytes:
    """Return the file's content. A failing test is a failure, and an unknown one an error."""
    suite = ElementTree.Element("testsuite", name="seatrial stress", time=f"{result.wall_s:.3f}")
    for case in result.cases:
        findings = [finding for finding in result.findings if finding.number in case.findings]
        tests = list(dict.fromkeys(finding.test for finding in findings))
        for test in tests:  # A reader of the file expects each name once.
            of_test = [finding for finding in findings if finding.test == test]
            element = _add_case(suite, test, case.group, case.wall_s / len(tests))
            _add(element, "failure", of_test[0].message, "\n\n".join(map(_details_of, of_test)))
            ElementTree.SubElement(element, "system-out").text = _text(of_test[0].output)
        doubted = [failure for failure in result.doubted if failure.number in case.doubted]
        others = _tests_without_findings(case, tests)
        for test, state in others.items():
            _add_outcome(_add_case(suite, test, case.group, case.wall_s / len(others)), case, state, doubted)
    if result.validity == "UNKNOWN" and suite.find("*/error") is None:
        _add(_add_case(suite, "run", "", 0), "error", result.reason, result.build_output)
    suite.set("tests", str(len(suite)))
    for attribute, tag in (("failures", "failure"), ("errors", "error"), ("skipped", "skipped")):
        suite.set(attribute, str(len(suite.findall(f"*/{tag}"))))
    written: bytes = ElementTree.tostring(suite, encoding="utf-8", xml_declaration=True)
    return written


def _tests_without_findings(case: CaseResult, failing: Sequence[str]) -> dict[str, State]:
    """Return the state of each test of a case that has no finding. A doubt about the case concerns all of them."""
    states = {}
    for test, state in case.reported_tests.items():
        is_doubted = case.state is State.UNKNOWN or state is State.FAILED
        if test in case.accepted and test not in failing and case.state is not State.UNKNOWN:
            states[test] = State.ACCEPTED
        elif test not in failing:
            states[test] = State.UNKNOWN if is_doubted else state
    return states if states or failing else {case.name: case.state}


def _add_case(suite: ElementTree.Element, name: str, group: str, time_s: float) -> ElementTree.Element:
    names = {"classname": _text(group or "seatrial"), "name": _text(name)}
    return ElementTree.SubElement(suite, "testcase", names, time=f"{time_s:.3f}")


def _add_outcome(element: ElementTree.Element, case: CaseResult, state: State, doubted: Sequence[Finding]) -> None:
    if state is State.UNKNOWN:
        _add(element, "error", case.reason or "it has no outcome of its own", "\n\n".join(map(_details_of, doubted)))
        if doubted:
            ElementTree.SubElement(element, "system-out").text = _text(doubted[0].output)
    elif state is State.ACCEPTED:
        _add(element, "skipped", f"its failure is accepted: {'; '.join(case.accepted.values())}")
    elif state is State.SKIPPED:
        _add(element, "skipped", "the test skipped itself")
    else:
        ElementTree.SubElement(element, "system-out").text = f"passed in {plural(case.schedules, 'schedule')}"


def _add(element: ElementTree.Element, tag: str, message: str, details: str = "") -> None:
    ElementTree.SubElement(element, tag, message=_text(message)).text = _text(details) or None


def _details_of(finding: Finding) -> str:
    lines = [finding.message, describe_rate(finding), describe_need(finding), *describe_callers(finding)]
    lines += [describe_comparison(finding)]
    lines = [*filter(None, lines), *map(describe_stuck, finding.stuck)]
    replay = command_for("run", finding)
    return "\n".join([*lines, *finding.notes, *(["", f"replay: {replay}"] if replay else [])])


def _text(text: str) -> str:
    return NOT_IN_XML.sub("�", text)
