"""Each kind of fault must have taken effect."""

import json
from dataclasses import replace

import pytest
from tests import warm
from tests.harness.trial.judge.records import (
    BOTH,
    assert_unknown,
    fault,
    judged,
    load,
)

from seatrial.checkers.base import Validity
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.trial.judge.fault_effects import cues_in, missing_effect, parts_of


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


DONE, NEVER_DUE, REFUSED = {"injected": 1}, {"injected": 0}, {"injected": 0, "reason": "it was down"}


def plan_with(kind, **more):
    """Return the parts of a plan whose first two faults are those of `BOTH`."""
    first, second, last = ({"at_us": n * 10**6, "duration_us": 1, "target": "all"} for n in (2, 6, 13))
    faults = [{**first, "kind": "kill"}, {**second, "kind": "pause"}, {**last, "kind": kind, **more}]
    return parts_of(FaultPlan.from_data([{**one, "over_budget": True} for one in faults]))


def judged_storm(outcomes, **more):
    reactions = [{"on": "log", "kind": "pause", "duration_ms": [1, 1]}]
    script = [{"kind": kind, "aim": "one", "duration_ms": 1} for kind in ("kill", "isolate")]
    began, healed = fault("storm", 2, 13, 14)
    plan = plan_with("storm", settings={"reactions": reactions, "script": script}, **more)
    return judged(faults=[*BOTH, began, replace(healed, rules=outcomes)], plan=plan)


@pytest.mark.parametrize(
    ("outcomes", "doubt"),
    [
        ([DONE, NEVER_DUE, DONE], "step 1 (kill) of the overlapping faults at 13 s was not reached"),
        ([DONE, DONE, REFUSED], "step 2 (isolate) of the overlapping faults at 13 s was not injected: it was down"),
        ([DONE, DONE], "step 2 (isolate) of the overlapping faults at 13 s has no outcome"),
    ],
)
def test_a_script_must_reach_its_end_and_inject_each_kind(outcomes, doubt):
    assert_unknown(judged_storm(outcomes), doubt)


@pytest.mark.parametrize(
    ("outcomes", "purpose", "note"),
    [
        ([DONE, DONE, DONE], "", ""),
        ([NEVER_DUE, DONE, DONE], "storm", ""),
        (
            [NEVER_DUE, DONE, DONE],
            "",
            "not injected: reaction 1 (pause) of the overlapping faults at 13 s (it was never due)",
        ),
        ([DONE, REFUSED, DONE], "storm", "not injected: step 1 (kill) of the overlapping faults at 13 s (it was down)"),
    ],
)
def test_other_rules_without_a_fault_are_named(outcomes, purpose, note):
    verdict = judged_storm(outcomes, purpose=purpose)
    assert (verdict.validity, verdict.reason) == (Validity.VALID, note)


def test_a_planned_fault_needs_an_outcome_although_its_kind_took_effect():
    assert_unknown(judged(plan=plan_with("kill")), "the kill at 13 s has no outcome")
    skip = replace(fault("kill", 2)[0], type="skip", reason="too late")
    assert judged(faults=[*BOTH, skip], plan=plan_with("kill")).reason == "not injected: the kill at 13 s (too late)"


@pytest.mark.parametrize(
    ("outcome", "note"),
    [
        ({}, ""),
        ({"bit": False}, "not tested: 'messages' at 13.0 s, which had no observable effect"),
        ({"bit": False, "note": "why"}, "not tested: 'messages' at 13.0 s, which had no observable effect (why)"),
        ({"unmatched_types": ["Vot"]}, "not tested: the filter 'messages' matched no message of the type 'Vot'"),
    ],
)
def test_a_filter_that_took_effect_does_not_hide_one_that_did_not(outcome, note):
    faults = [*BOTH, *fault("messages", 2, 13, 14, **outcome), *fault("messages", 3, 14, 15)]
    plan = plan_with("messages")
    verdict = judged(faults=faults, plan=plan)
    assert (verdict.validity, verdict.reason) == (Validity.VALID, note)
    assert not judged(faults=faults, plan=[replace(part, is_generated=True) for part in plan]).reason


def test_a_crash_before_the_first_write_does_not_test_durability():
    operations = [*load(range(3), write="fail"), *load(range(3, 20))]
    assert "whether data survives kill" in judged(operations, plan=plan_with("kill")[:2]).reason
    skip = replace(fault("kill", 2)[0], type="skip", reason="too late")
    assert_unknown(judged(operations, [*BOTH, skip], plan=plan_with("kill")), "the kill at 13 s was not injected")
    assert not judged(operations, [*BOTH, *fault("kill", 2, 13, 14)], plan=plan_with("kill")).reason


def test_only_events_of_the_cluster_count_as_cues():
    struck = [replace(BOTH[0], struck={"step": {"on": cue}}) for cue in ("clock", "election", "start")]
    triggered = [replace(event, evidence={"trigger": "a sync"}) for event in BOTH[:2]]
    assert list(cues_in([*BOTH, *struck, *triggered])) == ["election", "trigger"]


@pytest.mark.slow
@pytest.mark.full
def test_a_run_whose_step_lies_beyond_its_storm_is_unknown(tmp_path):
    (tmp_path / "plan.toml").write_text("""[[plan]]
        kind = "storm"
        target = "all"
        at_us = 0
        duration_us = 900_000
        settings.script = [{ kind = "pause", aim = "one", duration_ms = 50 },
                           { kind = "pause", aim = "one", duration_ms = 50, delay_ms = 4000 }]""")
    options = "run --env sim --workload kv --plan plan.toml --duration 2s --seed 1 --json"
    done = warm.run([*warm.SEATRIAL, *options.split()], cwd=tmp_path, timeout=200)
    (doubt,) = json.loads(done.stdout)["doubts"]
    assert doubt["text"].startswith("step 2 (pause) of the overlapping faults at 0 s was not reached")
