from xml.etree import ElementTree

import pytest
from msgspec import structs

from seatrial.stress.present.junit import format_junit
from seatrial.stress.present.screen import format_summary
from seatrial.stress.result import (
    CaseResult,
    Finding,
    Need,
    Phase,
    Place,
    ShownHold,
    State,
    StressResult,
    StuckThreads,
    Symptom,
)
from seatrial.text.screen import rows_of
from seatrial.text.terminal import without_colors


def result_with(failing, text="two leaders"):
    stuck = tuple(StuckThreads(frames=(Place("/a/node.go", line, text),) * 2) for line in range(1, 10))
    findings = tuple(
        Finding(
            number=number,
            test=f"TestElection{number}",
            group="raft",
            symptom=Symptom.FAILURE,
            message=text,
            output=text,
            failed=3,
            schedules=40,
            needs=Need.HOLDS,
            holds=(ShownHold(place=Place("/a/store.go", 88, "put"), callers=(Place("/a/store_test.go", 7, "Test"),)),),
            stuck=stuck,
            directory=f"found/{number}",
        )
        for number in range(1, failing + 1)
    )
    cases = [CaseResult(name=one.test, group="raft", state=State.FAILED, findings=(one.number,)) for one in findings]
    cases += [CaseResult(name=f"Test{n}", group="raft", state=State.UNKNOWN, reason=f"{n} {text}") for n in range(9)]
    cases += [CaseResult(name="TestFine", group="raft", state=State.PASSED, schedules=40)]
    cases += [CaseResult(name="TestLater", group="raft", state=State.SKIPPED, skipped=1)]
    return StressResult(validity="INVALID", command=("go",), seed=1, findings=findings, cases=tuple(cases))


@pytest.mark.parametrize("failing", [1, 2, 50])
@pytest.mark.parametrize("text", ["two leaders", "\x1b[2J\nVALID wide 漢字 " * 12], ids=["short", "long"])
def test_the_summary_fits_one_screen(failing, text):
    summary = format_summary(result_with(failing, text))
    assert rows_of([summary]) < 24
    assert "\x1b" not in summary
    assert "TestElection1 failed in 3 of 40 schedules" in summary
    assert "fails when a thread waits at store.go:88 while the others go on" in summary
    assert "seatrial verify found/1" in summary
    assert summary.splitlines()[-1].startswith("INVALID")


def with_conditional(result, count):
    """Add failures that need a delay, and everything else that a summary can say."""
    template = result_with(1).findings[0]
    conditional = tuple(
        structs.replace(
            template,
            number=len(result.findings) + number,
            test=f"TestSleep{number}",
            needs=Need.DELAY,
            holds=(ShownHold(place=Place("/a/store.go", 88, "put"), delay_ms=3 * number),),
            stuck=(),
            is_conditional=True,
        )
        for number in range(1, count + 1)
    )
    cases = (
        *(case for case in result.cases if result.findings or case.state is not State.UNKNOWN),
        CaseResult(name="TestBig", group="raft", state=State.PASSED, schedules=1, is_concurrent=True, is_costly=True),
        CaseResult(name="TestGet", group="raft", state=State.PASSED, schedules=9, needs_neighbours=True),
    )
    return structs.replace(
        result,
        validity="INVALID" if result.findings else "VALID",
        conditional=conditional,
        cases=cases,
        omitted_phases=(Phase.TOGETHER,),
        notes=("a note " * 30,) * 5,
        sufficient_time_limit_s=100,
    )


@pytest.mark.parametrize("failing", [0, 1, 50])
@pytest.mark.parametrize("conditional", [1, 40])
def test_conditional_failures_and_remarks_fit_the_screen_too(failing, conditional):
    summary = format_summary(with_conditional(result_with(failing), conditional))
    assert rows_of([summary]) < 24
    assert "only with --slow" in summary
    assert "--time-limit 2m" in summary
    assert summary.splitlines()[-1].endswith("1 concurrent test got no hold")


def test_the_passed_tests_admit_their_conditional_failures():
    case = CaseResult(name="TestSleep1", group="raft", state=State.PASSED, schedules=9, findings=(1,))
    summary = format_summary(structs.replace(with_conditional(result_with(0), 1), cases=(case,)))
    assert "1 test, in 9 schedules, apart from 1 failure above" in summary


def test_a_conditional_failure_is_listed_with_its_delay_and_is_no_failure_in_junit():
    result = with_conditional(result_with(0), 3)
    summary = format_summary(result)
    marks = ["TestSleep1 failed", "for 3 ms at store.go:88", "TestSleep2 fails with a delay of 6 ms", "TestSleep3"]
    assert sorted(marks, key=summary.index) == marks
    assert ElementTree.fromstring(format_junit(result)).get("failures") == "0"


def test_a_hold_has_its_callers():
    assert "in put (store.go:88) < Test (store_test.go:7)" in format_summary(result_with(1))


def test_color_changes_no_text():
    colored = format_summary(result_with(2), in_color=True)
    assert "\x1b[1;31mINVALID" in colored
    assert without_colors(colored) == format_summary(result_with(2))


def test_verbose_names_every_test():
    summary = format_summary(result_with(50), verbose=True)
    assert "TestElection50 failed" in summary
    assert "Test8: 8 two leaders" in summary


def test_junit_has_a_case_for_each_test():
    suite = ElementTree.fromstring(format_junit(result_with(2, "<b>\x00\udcff")))
    assert [suite.get(name) for name in ("tests", "failures", "errors", "skipped")] == ["13", "2", "9", "1"]
    assert "replay: seatrial run found/1" in suite.find("*/failure").text


def test_junit_reports_a_failed_build():
    result = StressResult(validity="UNKNOWN", reason="the build failed", build_output="a.go:1", command=("go",), seed=1)
    error = ElementTree.fromstring(format_junit(result)).find("*/error")
    assert (error.get("message"), error.text) == ("the build failed", "a.go:1")
