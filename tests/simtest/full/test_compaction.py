"""Compacted topics under faults: the last record of each key stays, and a deleted key does not come back."""

from __future__ import annotations

import pytest

from seatrial.simtest.mutants.cases_full import compactions
from seatrial.simtest.search.campaign import outcomes, run_quietly
from seatrial.simtest.search.swarm import draw_case

SEEDS = range(8)


@pytest.mark.slow
@pytest.mark.full
def test_the_last_record_of_each_key_stays_while_leaders_are_cut_off_killed_paused_and_handed_over() -> None:
    """That it would be noticed is shown by the mutants of compaction, which are hunted in the same cases."""
    ran = list(outcomes([compactions(seed, "full") for seed in SEEDS], "full", run_quietly, jobs=1))
    for case, outcome in ran:
        assert [(violation.name, violation.message) for violation in outcome.violations] == [], case.seed
        assert outcome.operations["ok"] > 50 and outcome.marks["a partition was compacted"] > 1, case.seed


def test_a_swarm_has_a_compacted_topic_in_some_cases() -> None:
    loads = [draw_case(seed, "full").load for seed in range(200)]
    assert 8 <= sum(load.compacted_writers > 0 for load in loads) <= 40
    assert not any(draw_case(seed, "core").load.compacted_writers for seed in range(50))
