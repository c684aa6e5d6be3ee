"""The shrinker keeps the signature, and ends with the faults that a failure needs."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec import structs
from tests.harness.trial.shrinking.pretend import LOST, attempt, bench_of, kinds_of, planned, storming

from seatrial.checkers.problems import Doubt, DoubtKind, Problem, Signature
from seatrial.checkers.stops import StopKind
from seatrial.env import Rng
from seatrial.harness.trial.shrinking.attempts import Attempt, Bench
from seatrial.harness.trial.shrinking.shrink import cut_at_anomalies, shrink

KINDS = ["kill", "pause", "isolate", "cut", "latency", "reset"]
OTHER = Signature("term-went-back")
pytestmark = pytest.mark.slow


def shrunk(trial, rule, **bench):
    return shrink(attempt(trial, rule), LOST, bench_of(rule, **bench)[0])


def needing(*needed, share=1.0):
    """Return a rule that loses a write after these faults in this order, under seed 0 and a share of the others."""

    def rule(trial, kinds):
        rest = iter(kinds)
        is_unlucky = trial.seed == 0 or Rng(trial.seed).chance(share)
        return [LOST] * (all(kind in rest for kind in needed) and is_unlucky)

    return rule


@settings(max_examples=25)
@given(
    st.lists(st.sampled_from(KINDS), min_size=1, max_size=12),
    st.sampled_from([planned, storming]),
    st.integers(0, 99),
    st.integers(1, 3),
)
def test_the_result_has_the_signature_and_is_no_larger_whatever_the_runs_do(kinds, trial_of, salt, width):
    failing = trial_of(kinds)

    def rule(trial, kinds):
        rng = Rng(salt).child(f"{trial.seed} {kinds}")
        return [LOST] if trial == failing else [signature for signature in (LOST, OTHER) if rng.chance(0.3)]

    result = shrunk(failing, rule, runs=30, width=width).attempt
    assert LOST in result.signatures and result.faults <= len(kinds)
    assert result == attempt(result.trial, rule)


@pytest.mark.parametrize("trial_of", [planned, storming])
@pytest.mark.parametrize("share", [1.0, 0.5])
def test_only_the_faults_that_matter_remain(trial_of, share):
    kinds = ["latency", "pause"] * 5 + ["cut", "pause", "kill", "latency", "isolate"] + ["latency", "pause"] * 5
    result = shrunk(trial_of(kinds), needing("cut", "kill", "isolate", share=share))
    assert (kinds_of(result.attempt), result.is_minimal) == (["cut", "kill", "isolate"], True)
    assert not result.attempt.size.random_storms


def test_the_result_does_not_depend_on_the_number_of_cores():
    trial, rule = storming(["pause", "cut", "pause", "kill"] * 4), needing("cut", "kill", share=0.4)
    assert shrunk(trial, rule, width=1) == shrunk(trial, rule, width=3)


def test_two_faults_far_apart_are_moved_together_and_lose_the_other_workload():
    def rule(trial, kinds):
        return needing("cut", "kill")(trial, kinds) * ("kv" in trial.workloads)

    smallest = shrunk(planned(["pause"] * 4 + ["cut"] + ["pause"] * 15 + ["kill"] + ["pause"] * 5), rule).attempt.trial
    assert ([fault["kind"] for fault in smallest.plan], smallest.workloads) == (["cut", "kill"], ("kv",))
    assert smallest.duration_s <= 10


def test_a_fault_that_has_to_come_late_stays_late():
    def rule(trial, kinds):
        return [LOST] * any(fault["at_us"] > 60 * 10**6 for fault in trial.plan)

    assert shrunk(planned(["pause"] * 30), rule).attempt.faults <= 2


def test_a_failure_that_needs_no_fault_is_seen_in_one_run():
    bench, made = bench_of(needing())
    result = shrink(attempt(storming(KINDS * 5), needing()), LOST, bench)
    assert (result.attempt.trial.plan, result.is_minimal, len(made)) == ((), True, 1)


def test_the_faults_after_the_anomaly_are_never_tried():
    def rule(trial, kinds):
        return [Problem(signature=OTHER, message="", time_ns=5 * 10**9)] * (kinds[:2] == ["cut", "kill"])

    bench, made = bench_of(rule)
    assert shrink(attempt(planned(["cut", "kill", *["pause"] * 20]), rule), OTHER, bench).attempt.faults == 2
    assert not any("pause" in kinds_of(one) for one in made)


def test_the_faults_after_a_lost_write_are_tried_because_they_may_have_lost_it():
    def rule(trial, kinds):
        loss = Problem(signature=LOST, message="", time_ns=10**9, written_ns=10**9)
        return [loss] * bool(needing("cut", "kill")(trial, kinds))

    assert kinds_of(shrunk(storming(["pause", "cut", "pause", "kill", *["pause"] * 20]), rule).attempt) == [
        "cut",
        "kill",
    ]


@pytest.mark.parametrize("trial_of", [planned, storming])
def test_a_power_failure_becomes_a_kill_if_that_is_enough(trial_of):
    def rule(trial, kinds):
        return [LOST] * bool({"kill", "power-failure"} & set(kinds))

    assert kinds_of(shrunk(trial_of(["pause", "power-failure"]), rule).attempt) == ["kill"]
    assert kinds_of(shrunk(trial_of(["pause", "power-failure"]), needing("power-failure")).attempt) == ["power-failure"]


def test_a_trigger_that_matters_is_kept_and_the_run_waits_for_its_event():
    when = {"syscall": "rename", "within_us": 20 * 10**6}
    trial = planned(["pause"] * 9 + ["kill", "pause"])
    trial = structs.replace(trial, plan=(*trial.plan[:9], trial.plan[9] | {"when": when}, trial.plan[10]))
    smallest = shrunk(trial, lambda trial, _: [LOST] * any("when" in fault for fault in trial.plan)).attempt.trial
    (fault,) = smallest.plan
    assert fault["when"] == when and fault["at_us"] / 1e6 + 20 < smallest.duration_s


def test_a_shrinker_that_runs_out_of_time_claims_no_minimum():
    assert not shrunk(storming(KINDS * 4), needing(*KINDS * 2), runs=5).is_minimal


def test_a_write_that_a_later_episode_loses_is_cut_there_even_if_only_its_own_seed_fails():
    kinds = ["cut", "kill", *["pause"] * 8]
    trial = planned(kinds, ordered=True)
    trial = structs.replace(trial, plan=tuple(fault | {"episode": n} for n, fault in enumerate(trial.plan)))

    def rule(trial, kinds):
        loss = Problem(signature=LOST, message="", time_ns=10**9, written_ns=10**9)
        return [loss] * bool(needing("cut", "kill", share=0)(trial, kinds))

    assert kinds_of(shrunk(trial, rule, runs=6).attempt) == ["cut", "kill"]


def test_wrong_data_in_another_form_leads_to_the_part_but_is_never_the_result():
    def rule(trial, kinds):
        has_cause = bool(needing("cut", "kill")(trial, kinds))
        loses = len(kinds) > 30 or Rng(trial.seed).chance(0.15)
        return [LOST if loses else Signature("nonlinearizable")] * has_cause

    result = shrunk(storming(["pause"] * 15 + ["cut", "kill"] + ["pause"] * 15), rule).attempt
    assert result.signatures == {LOST} and result.faults <= 5


@pytest.mark.parametrize("problem", [{"time_ns": 16 * 10**8}, {"time_ns": 10**9, "written_ns": 10**9}])
def test_a_storm_that_no_script_repeats_is_still_ended_after_the_damage(problem):
    signature = LOST if "written_ns" in problem else OTHER
    trial = storming(["pause", "cut", "kill", *["pause"] * 20])

    def rule(trial, kinds):
        is_same_storm = bool(trial.plan) and "reactions" in trial.plan[0]["settings"] and trial.seed == 0
        return [Problem(signature=signature, message="", **problem)] * (is_same_storm and "kill" in kinds)

    assert shrink(attempt(trial, rule), signature, bench_of(rule, runs=4)[0]).attempt.faults <= 5


@pytest.mark.parametrize(("kinds", "smallest"), [(["cut", *["pause"] * 19], ["isolate"] * 3), (["pause"] * 20, None)])
def test_changes_of_the_leader_become_isolations_only_if_the_run_had_network_faults(kinds, smallest):
    def rule(trial, kinds):
        return [LOST] * (len(kinds) == 20 or kinds.count("isolate") >= 3)

    result = shrunk(storming(kinds, aim="leader"), rule, runs=60).attempt
    assert kinds_of(result) == (smallest or kinds)


@pytest.mark.parametrize(("stop", "faults"), [(StopKind.OUTAGE_CUT_SHORT, 2), (StopKind.OUTAGE, 0)])
def test_an_outage_that_was_cut_short_is_no_smaller_failure(stop, faults):
    stall = Signature("no-recovery")

    def stopped(trial):
        run = attempt(trial, lambda trial, kinds: [stall])
        doubts = (Doubt(DoubtKind.INCOMPLETE, "stopped", stop),)
        return Attempt(trial, structs.replace(run.summary, doubts=doubts), run.events)

    failure = attempt(planned(["kill", "pause"]), lambda trial, kinds: [stall])
    assert shrink(failure, stall, Bench(run=lambda trials: [*map(stopped, trials)])).attempt.faults == faults


@pytest.mark.parametrize(("anomaly", "faults"), [("nonlinearizable", 2), ("lost-write", 4)])
def test_a_script_is_cut_at_its_anomaly_unless_a_later_fault_may_have_caused_it(anomaly, faults):
    problem = Problem(signature=Signature(anomaly), message="m", time_ns=5 * 10**9)
    run = attempt(planned(["kill", "pause", "isolate", "kill"]), lambda trial, kinds: [problem])
    assert len(cut_at_anomalies(run).plan) == faults
