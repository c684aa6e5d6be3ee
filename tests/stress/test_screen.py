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


def with_delays(result, count):
    """Add failures that need a delay, and everything else that a summary can say."""
    template = result_with(1).findings[0]
    delayed = tuple(
        structs.replace(
            template,
            number=len(result.findings) + number,
            test=f"TestSleep{number}",
            needs=Need.DELAY,
            holds=(ShownHold(place=Place("/a/store.go", 88, "put"), delay_ms=3 * number),),
            stuck=(),
        )
        for number in range(1, count + 1)
    )
    cases = (
        *result.cases,
        CaseResult(name="TestBig", group="raft", state=State.PASSED, schedules=1, is_costly=True, subtests=20),
        CaseResult(name="TestGet", group="raft", state=State.PASSED, schedules=9, needs_neighbours=True),
    )
    return structs.replace(
        result,
        max_delay_ms=100,
        findings=result.findings + delayed,
        cases=cases,
        omitted_phases=(Phase.TOGETHER,),
        notes=("a note " * 30,) * 5,
        least_schedules=1,
        sufficient_time_limit_s=100,
    )


@pytest.mark.parametrize("failing", [0, 1, 50])
@pytest.mark.parametrize("delayed", [1, 40])
def test_failures_with_delays_and_remarks_fit_the_screen_too(failing, delayed):
    summary = format_summary(with_delays(result_with(failing), delayed))
    *lines, verdict = summary.splitlines()
    assert rows_of([summary]) < 24
    assert "--max-delay" in "".join(lines)
    assert "at least 1 schedule; --runs 8 would need about 2m" in " ".join(summary.split())
    assert verdict.endswith("--max-delay 100ms")


def test_a_doubted_failure_has_its_replay_and_its_output_and_is_an_error_in_junit():
    doubted = structs.replace(result_with(1).findings[0], doubt="it passes without the engine")
    case = CaseResult(name=doubted.test, group="raft", state=State.UNKNOWN, reason=doubted.doubt, doubted=(1,))
    result = StressResult(validity="UNKNOWN", command=("go",), seed=1, doubted=(doubted,), cases=(case,))
    suite = ElementTree.fromstring(format_junit(result))
    assert "seatrial run found/1" in format_summary(result)
    assert "seatrial run found/1" in suite.find("*/error").text
    assert (suite.get("failures"), suite.find("*/system-out").text) == ("0", "two leaders")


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
