"""When two failures of a search have one cause, and how the findings are merged."""

from dataclasses import replace

import pytest

from seatrial.harness.search.campaign import Campaign
from seatrial.harness.search.causes import STORY_WIDTH, Cause, story_lines, story_of, suspected_faults
from seatrial.harness.search.findings import Examination, Failure, Harm, Symptom
from seatrial.harness.search.log_lines import LogLine
from seatrial.harness.trial.settings.model import Trial
from seatrial.history import FaultEvent


def cause(faults="kill", log="", held="", harm=Harm.DATA, **facts):
    return Cause(harm=harm, faults=tuple(faults.split()), log=tuple(log), held=tuple(held), **facts)


MINIMAL = {"is_minimal": True}


@pytest.mark.parametrize(
    ("one", "other", "explains", "contradicts", "resembles"),
    [
        (cause(error="gap"), cause("cut", error="gap"), True, False, True),
        (cause(error="gap"), cause(), False, True, False),
        (cause(), cause(error="gap"), False, True, False),
        (cause(), cause(harm=Harm.OUTAGE), False, True, False),
        (cause(log="ab"), cause("cut", log="a"), True, False, True),
        (cause(log="a"), cause(log="b"), False, True, False),
        (cause(log="a"), cause("cut kill", log="abcd"), True, False, True),
        (cause("cut kill", log="a"), cause(log="abcd"), False, False, True),
        (cause(log="bcde"), cause(log="wxyz"), True, False, True),
        (cause(), cause(log="a"), False, False, True),
        (cause(held="a", **MINIMAL), cause(held="a", **MINIMAL), True, False, True),
        (cause(held="a", **MINIMAL), cause(held="b", **MINIMAL), False, False, False),
        (cause(held="a", **MINIMAL), cause(held="b"), True, False, True),
        (cause(**MINIMAL), cause("cut kill", **MINIMAL), False, False, False),
        (cause(**MINIMAL), cause("cut kill"), False, False, True),
        (cause("cut kill"), cause(), False, False, True),
        (cause(), cause("cut"), False, False, False),
    ],
)
def test_how_two_causes_relate(one, other, explains, contradicts, resembles):
    assert (one.explains(other), one.contradicts(other), one.resembles(other)) == (explains, contradicts, resembles)


def injected(kind, **facts):
    return FaultEvent(time_ns=0, type="inject", id=0, fault=kind, description=kind, targets=(1,), **facts)


def failure(*rounds, name="lost", message="gone", lines=(), **more):
    logged = {line: LogLine(0, "1", "", line) for line in lines}
    return Failure(symptoms=[Symptom(name, name, message)], events=rounds, lines=logged, **more)


def test_only_the_last_round_is_suspected_until_the_failure_is_minimal():
    found = failure([injected("cut")], [injected("pause")], [injected("kill")])
    assert [event.fault for event in suspected_faults(found, is_minimal=False)] == ["kill"]
    assert story_of(found, (), is_minimal=False) == ["(2 other faults)", "kill", "gone"]


def test_a_long_story_keeps_the_held_call_and_counts_what_it_omits():
    held = injected("kill", held_node=1, held_call="fsync")
    events = [held, *(replace(injected("cut"), description=f"cut {number}") for number in range(4))]
    found = failure(events, message="word " * 99, explanation="why " * 99, lines=["one", "two"])
    story = story_of(found, (), is_minimal=True)
    assert story[:4] == ["(4 other faults)", "a thread of node 1 is held at fsync", "kill", "node 1 logs: one"]
    assert [line.split()[0] for line in story_lines(story[4:])] == ["word", "word", "why", "why"]


@pytest.mark.parametrize("length", [STORY_WIDTH, STORY_WIDTH + 1])
def test_a_line_of_a_story_is_cut_only_if_it_is_too_long(length):
    line, _ = story_of(failure([injected("x" * length)]), (), is_minimal=True)
    assert (len(line), line.endswith("…")) == (STORY_WIDTH, length > STORY_WIDTH)


def test_a_finding_is_merged_into_a_later_one_than_the_first_if_that_resembles_it(tmp_path):
    campaign = Campaign(kinds=["kill"])
    for seed, kinds in enumerate(["pause", "kill", "kill cut"]):
        examination = Examination(failures=[failure([*map(injected, kinds.split())])])
        verdict = {"run_directory": str(tmp_path / str(seed)), "replay": "", "seed": seed, "validity": "INVALID"}
        campaign.add(Trial(seed=seed), verdict | {"examination": examination})
        campaign.settle(campaign.findings[-1], is_minimal=False)
    assert [(finding.seeds, finding.needs_shrinking) for finding in campaign.findings] == [
        ([0], False),
        ([1, 2], False),
    ]
