"""The words of a failure's story."""

import pytest
from msgspec import structs
from tests.harness.search.made_up import failure

from seatrial.harness.output.log_lines import LogLine
from seatrial.harness.output.report.summary import Step, Story
from seatrial.harness.search.findings.story import STORY_WIDTH, story_lines, story_of


def told(**fields):
    found = failure("kill", **fields)
    steps = (Step(time_ns=1_500_000_000, text="kill node 2"),)
    story = Story(signature=found.problem.signature, steps=steps, seen_ns=2 * 10**9)
    return structs.replace(found, story=story)


def test_the_story_has_the_steps_the_unusual_lines_before_the_anomaly_and_the_anomaly():
    found = told(lines=["started", "no such file"], explanation="node 2 differs")
    found = structs.replace(found, lines=found.lines | {"later": LogLine(3 * 10**9, "2", "", "later")})
    assert story_of(found, {"started"}) == [
        "1.500 s: kill node 2",
        "node 2 logs: no such file",
        "2.000 s: the <b>message</b>",
        "node 2 differs",
    ]


def test_a_line_that_cannot_explain_the_anomaly_is_not_quoted():
    lines = ["became follower", "WARN the election has timed out", "error: connection refused", "truncating the log"]
    assert story_of(told(lines=lines), ())[1:-1] == ["node 2 logs: truncating the log"]


@pytest.mark.parametrize(("name", "later"), [("process-crashed", []), ("lost-write", ["node 2 logs: fatal again"])])
def test_the_story_omits_the_stack_trace_of_a_crash(name, later):
    story = story_of(told(name=name, lines=["no such file", "<b>message</b>", "fatal again"]), ())
    assert story[1:-1] == ["node 2 logs: no such file", *later]


def test_a_long_sentence_fits_the_console():
    lines = story_lines(["why " * 99])
    assert len(lines) == 3 and max(map(len, lines)) <= STORY_WIDTH
