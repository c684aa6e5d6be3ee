"""A held thread explains violations only if chance does not."""

import json

import pytest

from seatrial.engine.coverage import Block, Coverage, Hold, ProgramCoverage
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.runners.exact.holds import (
    Place,
    Window,
    explanations_of,
    find_pattern,
    first_hung_request,
    holds_before_stop,
    last_places,
)
from seatrial.history import FaultEvent, History, Op, OpType

MS = 10**6
PLACES = {Block("program", number): Place(f"function{number}", "") for number in range(20)}


def pattern_of(violations_ms, holds_ms, places=PLACES):
    violations = [[Window(begin * MS, end * MS, op=0)] for begin, end in violations_ms]
    holds = [
        Hold(node=1, thread=2, block=Block("program", number), time_ns=at * MS, duration_ns=20 * MS)
        for at, number in holds_ms
    ]
    return find_pattern(violations, holds, places)


def test_one_function_at_three_separate_violations_is_a_pattern_among_other_holds():
    holds = [(100, 0), (105, 1), (500, 0), (505, 2), (900, 0), (905, 3), (2000, 0)]
    pattern = pattern_of([(110, 115), (510, 515), (910, 915)], holds)
    assert pattern.is_repeated
    assert [hold.time_ns // MS for hold in pattern.holds if hold.block.offset == 0] == [100, 500, 900]


def test_two_violations_are_too_few_for_an_explanation():
    assert not pattern_of([(110, 115), (510, 515)], [(100, 0), (500, 0)]).is_repeated


def test_violations_at_one_time_count_once():
    assert not pattern_of([(101, 102), (105, 106), (110, 111)], [(100, 0)]).is_repeated


def test_one_hold_in_a_library_is_no_pattern():
    assert pattern_of([(101, 102)], [(100, 0)], {Block("program", 0): Place("library", "", is_foreign=True)}) is None


def test_a_long_violation_with_many_holds_has_no_pattern():
    assert pattern_of([(0, 900), (10, 910), (20, 920)], [(at * 100, at) for at in range(9)]) is None


def test_a_different_function_at_each_violation_is_no_pattern():
    assert pattern_of([(at * 200, at * 200 + 5) for at in range(8)], [(at * 200, at) for at in range(8)]) is None


def test_violations_between_holds_have_no_pattern():
    assert pattern_of([(200, 210)], [(100, 0), (300, 0)]) is None


def test_a_function_that_is_held_all_the_time_is_not_the_first_suspect():
    constant = [(at, number) for at in range(0, 2000, 20) for number in (1, 2)]
    pattern = pattern_of([(110, 115), (510, 515), (910, 915)], [*constant, (100, 0), (500, 0), (900, 0)])
    assert pattern.places[0].function == "function0"


def writes(*spans_ms):
    """Return a history of writes, each given as (request, response, outcome)."""
    events = [
        (at * MS, client, outcome)
        for client, (begin, end, last) in enumerate(spans_ms)
        for at, outcome in ((begin, OpType.INVOKE), (end, last))
    ]
    return History(
        Op(index=index, time_ns=time_ns, client=client, type=outcome, f="write", key="k", value=client)
        for index, (time_ns, client, outcome) in enumerate(sorted(events))
    )


def test_a_hang_begins_only_after_the_recovery_from_other_faults():
    def healed(kind, at_ms):
        return FaultEvent(time_ns=at_ms * MS, type="heal", id=0, fault=kind, description="")

    history = writes(
        (0, 2000, OpType.INFO), (3000, 3010, OpType.OK), (3100, 3110, OpType.INFO), (3200, 9000, OpType.INFO)
    )
    assert first_hung_request(history, [healed("pause", 2500), healed("preempt", 4000)]).time_ns == 3200 * MS
    assert first_hung_request(history, [healed("pause", 3150)]) is None


def test_a_hang_names_the_last_own_place_of_each_thread_that_stopped():
    (request, _) = writes((1000, 9000, OpType.INFO))
    # Each is (thread, begin, length, function). Thread 4 runs on, and thread 5 was held long before.
    held = [(5, 10, 20, 0), (2, 1001, 30, 1), (3, 1002, 9, 2), (4, 1003, 40, 3), (2, 1040, 2, 4), (2, 1045, 1, 5)]
    holds = [
        Hold(node=1, thread=thread, block=Block("program", number), time_ns=at * MS, duration_ns=length * MS)
        for thread, at, length, number in [*held, (4, 1800, 1, 3)]
    ]
    places = PLACES | {Block("program", 5): Place("library", "", is_foreign=True)}
    named = last_places(holds_before_stop(request, holds), places)
    assert [place.function for place in named] == ["function2", "function4"]


@pytest.mark.parametrize(("checker", "is_explained"), [("processes", True), ("raft-invariants", False)])
def test_a_hold_in_the_answer_to_a_status_request_explains_nothing(checker, is_explained, tmp_path):
    run = RunDirectory(tmp_path)
    anomaly = {"name": "anomaly", "message": "", "time_ns": 110 * MS, "node": 1}
    checkers = [{"checker": checker, "validity": "INVALID", "anomalies": [anomaly]}]
    stories = [{"signature": {"anomaly": "anomaly"}}]
    run.verdict.write_text(json.dumps({"validity": "INVALID", "checkers": checkers, "stories": stories}))
    run.history.touch()
    hold = Hold(node=1, thread=2, block=Block("program", 0), time_ns=100 * MS, duration_ns=20 * MS)
    program = ProgramCoverage(path="store", hash="program", blocks=1, reached={0: 0})
    Coverage(programs=[program], holds=[hold]).save(tmp_path)
    fields = explanations_of(run, None, lambda path: None)
    steps = [step["text"] for story in fields.get("stories", ()) for step in story["steps"]]
    assert steps == ["a thread of node 1 is held in store at the offset 0x0, until 0.120 s"] * is_explained
    assert "explanations" not in fields
