"""Transactions under faults: whatever becomes of their coordinators, each input has its effect exactly once."""

from __future__ import annotations

import pytest

from seatrial.simtest.mutants.cases_full import transaction_hand_overs
from seatrial.simtest.search.campaign import outcomes, run_quietly
from seatrial.simtest.search.swarm import draw_case

SEEDS = range(8)
MARKS = {
    "a coordinator of transactions lost its lead while somebody waited for it",
    "a transaction's end was told again to a partition that knew",
}


@pytest.mark.slow
@pytest.mark.full
def test_each_input_has_its_effect_once_when_coordinators_are_cut_off_killed_paused_and_handed_over() -> None:
    """And no transaction is torn, and nothing that was aborted is read; see `checkers.exactly_once`.

    That this would be noticed is shown by the mutants of transactions, which are hunted in the same cases.
    """
    ran = list(outcomes([transaction_hand_overs(seed, "full") for seed in SEEDS], "full", run_quietly, jobs=1))
    for case, outcome in ran:
        assert [(violation.name, violation.message) for violation in outcome.violations] == [], case.seed
    assert all(outcome.operations["ok"] > 50 for _, outcome in ran)
    assert {mark for _, outcome in ran for mark in outcome.marks} >= MARKS


@pytest.mark.full
def test_a_swarm_has_transactions_in_some_cases() -> None:
    loads = [draw_case(seed, "full").load for seed in range(200)]
    assert 8 <= sum(load.transformers > 0 for load in loads) <= 40
    assert {load.transformers for load in loads} == {0, 1, 2}
    assert not any(draw_case(seed, "core").load.transformers for seed in range(50))


def test_a_swarm_has_raw_producers_in_some_cases_with_each_of_their_settings() -> None:
    loads = [load for seed in range(200) if (load := draw_case(seed, "full").load).raw_producers]
    assert 8 <= len(loads) <= 40
    assert {load.spare_producers for load in loads} == {0, 1}
    assert {load.raw_compacted for load in loads} == {False, True}
