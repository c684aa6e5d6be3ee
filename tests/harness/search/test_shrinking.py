"""The smaller plans that are tried for a failure."""

import pytest
from tests.harness.search.made_up import failure, problem, storm_failure

from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.search.findings import failure_of
from seatrial.harness.search.log_lines import LogLine
from seatrial.harness.search.shrinking import Size, candidates, size_of, without_kinds, without_storm
from seatrial.harness.search.story import story_of
from seatrial.history import FaultEvent


@pytest.mark.parametrize("times", [{"time_ns": 15}, {"time_ns": 99, "written_ns": 5}])
def test_shrinking_first_tries_the_round_before_the_anomaly_at_the_same_node_and_site(times):
    ((episode,), *_) = candidates(failure("kill@a", "kill@b", "kill@c", **times).rounds, may_kill=True)
    assert [(fault.target, fault.when.site) for fault in episode.faults] == [((2,), "file:00000001")]


def test_shrinking_ends_with_the_faults_that_matter():
    def fails(rounds):
        faults = [fault for episode in rounds for fault in episode.faults]
        return any(fault.kind == "cut" and fault.when for fault in faults) and any(
            fault.kind in ("kill", "power-failure") for fault in faults
        )

    rounds = failure(*["pause"] * 9, "cut@a reset", "latency power-failure@b").rounds
    while smaller := next(filter(fails, candidates(rounds, may_kill=True)), None):
        rounds = smaller
    assert size_of(rounds) == Size(faults=2, storms_us=0, triggers=1, power_failures=0, rounds=2)


@pytest.mark.parametrize("place", [0, 9])
def test_a_long_round_is_shrunk_to_its_one_cause_in_few_attempts(place):
    kinds = ["kill"] * 9
    kinds.insert(place, "disk-full")
    rounds, attempts = failure(" ".join(kinds)).rounds, []

    def fails(plan):
        attempts.append(plan)
        return any(fault.kind == "disk-full" for fault in plan[-1].faults)

    while smaller := next(filter(fails, candidates(rounds, may_kill=True)), None):
        rounds = smaller
    assert size_of(rounds).faults == 1 and len(attempts) <= 6


def test_a_storm_is_shrunk_by_its_rules_and_told_by_its_faults():
    rules = [{"on": "election", "kind": kind, "duration_ms": [1, 2]} for kind in ("kill", "pause", "kill")]
    storm = {"kind": "storm", "target": "all", "at_us": 0, "duration_us": 9, "settings": {"reactions": rules}}
    events = [FaultEvent(time_ns=0, type="inject", id=0, fault="storm", description="storm")]
    for number, kind in enumerate(("kill", "pause"), start=1):
        fields = {"fault": kind, "description": kind, "targets": (1,), "evidence": {"trigger": "node 1 was elected"}}
        events.append(FaultEvent(time_ns=10 * number, type="inject", id=number, **fields))
    found = failure_of(problem(time_ns=15), FaultPlan.from_data([storm | {"ordered": True, "episode": 0}]), events)
    assert story_of(found, (), is_minimal=False) == ["kill, after node 1 was elected", "the <b>message</b>"]
    assert [size_of(smaller).faults for smaller in candidates(found.rounds, may_kill=True)] == [10, 20, 20, 20, 20]
    (((episode,),), none) = (without_storm(found, LogLine(12, node, "", "unusual")) for node in "12")
    assert ([(fault.kind, fault.target) for fault in episode.faults], none) == ([("kill", (1,))], [])


def test_a_storm_that_fails_only_in_its_third_execution_is_shrunk_in_rules_and_length():
    def fails(rounds):
        (storm,) = rounds[-1].faults
        return len(rounds) >= 3 and {"cut", "reset"} <= set(storm.kinds) and storm.duration_us >= 4 * 10**6

    rounds = storm_failure("kill", "pause", "cut kill reset pause kill latency").rounds
    while smaller := next(filter(fails, candidates(rounds, may_kill=True)), None):
        rounds = smaller
    assert {(fault.kinds, fault.duration_us) for one in rounds for fault in one.faults} == {(("cut", "reset"), 4000000)}


@pytest.mark.parametrize(
    ("name", "kinds", "tried"),
    [("no-recovery", "cut " * 9 + "kill kill", ["kill", "cut"]), ("lost", "cut " * 9, []), ("lost", "cut", ["cut"])],
)
def test_the_last_faults_of_a_storm_are_tried_alone_unless_the_damage_may_be_much_older(name, kinds, tried):
    assert [episode.faults[0].kind for (episode,) in without_storm(storm_failure(kinds, name=name), None)] == tried


def test_kinds_of_fault_are_removed_from_rounds_and_from_storms():
    rounds = [*failure("kill", "kill pause").rounds, *storm_failure("kill cut", "kill").rounds]
    assert [fault.kinds for one in without_kinds(rounds, ["kill"]) for fault in one.faults] == [("pause",), ("cut",)]
