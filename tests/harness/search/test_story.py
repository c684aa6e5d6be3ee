"""The story of a failure."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.harness.search.made_up import failure, storm_failure

from seatrial.harness.search.story import STORY_LINES, STORY_WIDTH, story_lines, story_of


def test_the_story_has_the_faults_the_held_call_the_unusual_lines_and_the_anomaly():
    told = failure("cut", "kill@openat", lines=["started", "no such file"], explanation="node 2 differs")
    assert story_of(told, {"started"}, is_minimal=True) == [
        *("cut node 2", "a thread of node 2 is held at openat", "kill node 2"),
        *("node 2 logs: no such file", "the <b>message</b>", "node 2 differs"),
    ]


@pytest.mark.parametrize(("name", "later"), [("process-crashed", []), ("lost-write", ["node 2 logs: goroutine 22"])])
def test_the_story_omits_the_stack_trace_of_a_crash(name, later):
    told = failure("kill", name=name, lines=["no such file", "<b>message</b>", "goroutine 22"])
    assert story_of(told, (), is_minimal=True) == [
        "kill node 2",
        "node 2 logs: no such file",
        *later,
        "the <b>message</b>",
    ]


def test_the_story_of_a_storm_has_each_kind_of_fault_and_those_nearest_to_the_lost_write():
    found = storm_failure("latency " + "cut " * 30, name="lost-write", written_ns=15)
    faults = ["latency at 1", *(f"cut at {time}" for time in range(13, 18))]
    assert story_of(found, (), is_minimal=False) == ["(25 other faults)", *faults, "the <b>message</b>"]


@settings(max_examples=20)
@given(st.lists(st.sampled_from(["kill", "kill@a", "cut@b kill@c"]), max_size=6), st.lists(st.text()), st.booleans())
def test_a_story_is_short(episodes, lines, is_minimal):
    story = story_of(failure(*episodes, lines=lines, explanation="why " * 99), (), is_minimal=is_minimal)
    assert len(story_lines(story)) <= STORY_LINES and max(map(len, story_lines(story))) <= STORY_WIDTH
