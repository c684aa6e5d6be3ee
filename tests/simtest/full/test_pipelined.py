"""A producer that waits for no answer: what it sends keeps its order, and it would be noticed if it did not."""

from __future__ import annotations

import pytest

from seatrial.simtest.full.pipelined_load import Answer, misordered
from seatrial.simtest.mutants.cases_full import full_windows
from seatrial.simtest.search.campaign import outcomes, run_quietly
from seatrial.simtest.search.swarm import draw_case

TAKEN = [Answer(0, offset) for offset in range(5)]
NO_ROOM, NO_LEADER, SILENCE = Answer(19), Answer(6), Answer(None)


@pytest.mark.parametrize(
    "answers",
    [
        TAKEN,
        [*TAKEN[:3], NO_ROOM, NO_ROOM],
        [NO_LEADER, *TAKEN],  # a leader that was elected just then
        [*TAKEN[:2], SILENCE, SILENCE],
    ],
)
def test_answers_that_keep_the_order(answers: list[Answer]) -> None:
    assert misordered(answers) is None


def test_a_batch_that_is_taken_behind_a_refused_one_is_out_of_order() -> None:
    assert "batch 1 of 3 was rejected under backpressure, but the later batch 2" in str(
        misordered([TAKEN[0], NO_ROOM, TAKEN[1]])
    )


def test_offsets_that_go_back_are_out_of_order() -> None:
    assert "batch 1 of 2 was given offset 0, but an earlier batch was given 1" in str(misordered([TAKEN[1], TAKEN[0]]))


@pytest.mark.slow
@pytest.mark.full
def test_more_than_a_leader_takes_at_once_is_written_in_its_order() -> None:
    waited = 0
    for case, outcome in outcomes([full_windows(seed, "full") for seed in range(3)], "full", run_quietly, jobs=1):
        assert [(violation.name, violation.message) for violation in outcome.violations] == [], case.seed
        waited += outcome.marks.get("an append waited until its leader's log had room", 0)
    assert waited > 0


def test_a_swarm_pipelines_in_some_cases() -> None:
    sizes = [draw_case(seed, "full").load.pipelined_bytes for seed in range(200)]
    assert 10 <= sum(size > 0 for size in sizes) <= 40
    assert not any(draw_case(seed, "core").load.pipelined_bytes for seed in range(50))
