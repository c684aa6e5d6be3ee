"""Each kind of fault must have taken effect."""

import pytest
from tests.harness.trial.judge.records import (
    assert_unknown,
    fault,
    judged,
)

from seatrial.harness.trial.judge.fault_effects import missing_effect


def test_a_kind_that_was_never_injected_is_missed():
    assert_unknown(judged(faults=fault("kill", 0)), "no pause was injected: use a longer --duration")


def test_a_kind_without_an_effect_is_missed_with_its_note():
    faults = [*fault("kill", 0), *fault("pause", 1, bit=False, note="it was idle", unused="it was idle")]
    assert_unknown(judged(faults=faults), "no pause had an observable effect: it was idle")


def test_one_fault_with_an_effect_is_enough_but_only_for_its_own_kind():
    faults = [*fault("kill", 0, bit=False), *fault("kill", 1), *fault("pause", 2, bit=False)]
    assert missing_effect("kill", faults) == ""
    assert missing_effect("pause", faults, if_ineffective="wait") == "no pause had an observable effect: wait"


@pytest.mark.parametrize(("kind", "doubt"), [("kill", ""), ("pause", ""), ("latency", "latency is still active")])
def test_only_a_fault_that_halts_a_process_can_count_before_it_is_healed(kind, doubt):
    injection = fault(kind, 0)[:1]
    assert missing_effect(kind, injection, counts_active_outages=True).partition(",")[0] == doubt
    assert missing_effect(kind, injection) == f"no {kind} had an observable effect"
