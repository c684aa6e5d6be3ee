"""Plans are data, decided by their seed."""

from __future__ import annotations

import json
import tomllib
from collections.abc import Sequence
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from seatrial.env import Rng
from seatrial.harness.cluster.machine_faults import NEEDS
from seatrial.harness.faults import registry
from seatrial.harness.faults.episodes import Setting
from seatrial.harness.faults.plan import (
    SECOND_US,
    STEADY,
    Choice,
    FaultPlan,
    PlannedFault,
    every_kind,
    parse_kinds,
    plan_one,
)
from seatrial.harness.faults.planner import generate_episodes
from seatrial.harness.faults.registry import FAULTS
from seatrial.harness.faults.targets import AFTER_ANOTHER_FAULT, NEED_LEADER, Target

REAL = {"links", "messages"}  # what a cluster of processes of our own server has
seeds = st.integers(0, 2**32)
targets = st.none() | st.sampled_from(
    [target for target in Target if target not in (Target.TRIGGER, *AFTER_ANOTHER_FAULT)]
)
choices = st.lists(st.builds(Choice, st.sampled_from(sorted(FAULTS)), targets), max_size=6)


def generate(
    choices: Sequence[Choice], *, nodes: int, duration_us: int, seed: int, tells_leader: bool = True
) -> FaultPlan:
    setting = Setting(nodes=nodes, duration_range_us=(200_000, 3 * SECOND_US), tells_leader=tells_leader)
    return generate_episodes(choices, setting, duration_us=duration_us, seed=seed)


def one_of(choice: Choice, seed: int, *, tells_leader: bool = True) -> PlannedFault:
    return plan_one(choice, 0, STEADY, Rng(seed), tells_leader)


@given(choices, seeds)
def test_a_planned_fault_is_decided_by_its_seed_and_survives_json(choices: list[Choice], seed: int) -> None:
    plan = FaultPlan(tuple(one_of(choice, seed) for choice in choices))
    assert plan.faults == tuple(one_of(choice, seed) for choice in choices)
    assert FaultPlan.from_data(json.loads(json.dumps(plan.to_data()))) == plan


@given(st.sampled_from([kind for kind, rule in FAULTS.items() if not rule.over_budget]), seeds)
def test_only_what_was_asked_for_by_name_may_exceed_the_budget(kind: str, seed: int) -> None:
    fault = one_of(Choice(kind), seed)
    assert not fault.over_budget
    assert fault.target not in {Target.ALL, Target.MAJORITY, Target.FOLLOWERS} or not FAULTS[kind].takes_out


@pytest.mark.parametrize(("target", "over_budget"), [(Target.FOLLOWERS, True), (Target.LEADER, False)])
def test_a_target_that_leaves_no_majority_may_be_asked_for(target: Target, over_budget: bool) -> None:
    fault = one_of(Choice("kill", target), 1)
    assert (fault.target, fault.over_budget) == (target, over_budget)


def test_a_kind_that_needs_more_nodes_is_refused() -> None:
    with pytest.raises(ValueError, match="bridge needs at least 3 nodes; the cluster has 2"):
        generate(parse_kinds("bridge"), nodes=2, duration_us=SECOND_US, seed=1)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("kill,gremlin", "no fault 'gremlin'; there are: partition, isolate"),
        ("kill:king", "kill: there is no target 'king'; there are: one, leader"),
    ],
)
def test_unknown_words_are_refused_with_those_that_there_are(text: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        parse_kinds(text)


def test_no_faults_is_an_empty_plan() -> None:
    assert parse_kinds("") == ()
    assert generate((), nodes=3, duration_us=SECOND_US, seed=1) == FaultPlan()


WRITTEN = """
[[faults]]
at_us = 2000000
duration_us = 100000
kind = "latency"
target = "all"
settings = { latency_ms = 30, jitter_ms = 5 }

[[faults]]
at_us = 1000000
duration_us = 100000
kind = "kill-all"
target = "all"
over_budget = true
"""


def test_a_plan_written_by_hand_in_toml_is_read_in_order_of_time() -> None:
    plan = FaultPlan.from_data(tomllib.loads(WRITTEN)["faults"])
    assert plan.faults == (
        PlannedFault(at_us=1_000_000, duration_us=100_000, kind="kill-all", target=Target.ALL, over_budget=True),
        PlannedFault(
            at_us=2_000_000,
            duration_us=100_000,
            kind="latency",
            target=Target.ALL,
            settings={"latency_ms": 30, "jitter_ms": 5},
        ),
    )


GOOD = {"at_us": 1, "duration_us": 1, "kind": "kill", "target": "one"}


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"at": 1}, "fault 0 of the plan: there is no key 'at'; did you mean 'at_us'"),
        ({"kind": None}, "fault 0 of the plan: there is no fault None"),
        ({"target": "king"}, "there is no target 'king'"),
        ({"at_us": -1}, "at_us must be a whole number of microseconds, not -1"),
        ({"duration_us": 0.5}, r"duration_us must be a whole number of microseconds, not 0\.5"),
        ({"settings": "fast"}, "settings must be a table, not 'fast'"),
        ({"target": []}, r"there is no target \[\]"),
        ({"kind": "flapping", "settings": {"period_ms": 0}}, "flapping: period_ms: Expected int >= 1"),
        ({"kind": "rounds", "settings": {"rounds": [{"shape": "Split"}]}}, r"rounds\[0\].shape: .*Split.*split"),
        ({"kind": "cpu", "settings": {"share": 5}}, "cpu: share: Expected float < 1"),
        ({"kind": "slow-disk", "settings": {"delay_ms": float("nan")}}, "slow-disk: delay_ms: Expected float >= 0"),
        ({"kind": "clock-skew", "settings": {"offset_ms": 1e17}}, "clock-skew: offset_ms: Expected float <="),
        ({"over_budget": 1}, "over_budget must be true or false, not 1"),
    ],
)
def test_a_wrong_plan_is_refused_with_the_faults_number_and_the_key(change: dict[str, Any], message: str) -> None:
    with pytest.raises(ValueError, match=message):
        FaultPlan.from_data([{**GOOD, **change}])


def test_a_plan_without_a_required_key_is_refused() -> None:
    with pytest.raises(ValueError, match="fault 1 of the plan needs kind"):
        FaultPlan.from_data([GOOD, {key: value for key, value in GOOD.items() if key != "kind"}])


@given(st.sampled_from(sorted(FAULTS)), seeds)
def test_every_planned_fault_can_be_built_with_its_settings(kind: str, seed: int) -> None:
    planned = one_of(Choice(kind), seed)
    fault = planned.build()
    assert fault.name == kind
    assert all(getattr(fault, name) == value for name, value in planned.settings.items())


def test_a_setting_that_a_fault_does_not_have_is_refused_with_those_it_has() -> None:
    planned = PlannedFault(at_us=0, duration_us=0, kind="latency", target=Target.ONE, settings={"rate": 1})
    with pytest.raises(
        ValueError, match="latency: there is no setting 'rate'; there are: jitter_ms, latency_ms, peers"
    ):
        planned.build()


def test_every_fault_is_listed_with_a_line_and_its_settings() -> None:
    entries = registry.entries()
    assert [entry.name for entry in entries] == list(FAULTS)
    for entry in entries:
        assert entry.summary.endswith(".")
        assert len(entry.summary) < 120
        assert entry.settings == registry.by_name(entry.name).__struct_fields__


def test_where_nobody_tells_who_leads_only_faults_at_leaders_are_refused() -> None:
    for name in registry.names():
        plan = generate(parse_kinds(name), nodes=5, duration_us=60_000_000, seed=1, tells_leader=False)
        assert plan.faults
        assert not {fault.target for fault in plan.faults} & NEED_LEADER
    with pytest.raises(ValueError, match=r"kill:leader requires the system to report its leader: .* \[status\]"):
        generate(parse_kinds("pause,kill:leader"), nodes=3, duration_us=1, seed=1, tells_leader=False)


def test_all_kinds_are_those_that_the_cluster_can_suffer() -> None:
    of_drivers = ("maintenance", "invalid-requests", "transfer-leadership", "replace-node", "wipe", "upgrade")
    of_drivers += ("remove-member", "add-member")
    of_requests = ("request-error", "drop-response", "drop-request", "delay-response", "rebalance", "fence-producer")
    of_requests += ("delay-request",)
    assert set(FAULTS) - set(
        every_kind(nodes=5, has={*REAL, *NEEDS, "clients", "packets", "companions", "failpoints"})
    ) == {
        "reorder",
        "preempt",
        "bit-flip",
        "truncate",
        "ext4-power-failure",
        "short-write",
        *of_drivers,
        *of_requests,
    }
    on_machines = {
        name
        for name, fault in FAULTS.items()
        if fault.needs in {*NEEDS, "clients", "packets", "companions", "failpoints"}
    }
    assert set(FAULTS) - set(every_kind(nodes=3, has={"links"})) == {
        "majorities-ring",
        "messages",
        "reorder",
        "preempt",
        *of_drivers,
        *of_requests,
        *on_machines,
    }
    assert set(every_kind(nodes=1, has={"links"})) == {"kill", "kill-all", "terminate", "pause", "restart", "cpu"}
    generate(parse_kinds(",".join(every_kind(nodes=1, has=()))), nodes=1, duration_us=SECOND_US, seed=1)


def test_a_setting_of_another_type_is_refused_by_its_name() -> None:
    planned = PlannedFault(at_us=0, duration_us=0, kind="latency", target=Target.ONE, settings={"latency_ms": "slow"})
    with pytest.raises(ValueError, match="latency: latency_ms: Expected int, got str"):
        planned.build()


def test_a_plan_may_name_the_nodes_themselves() -> None:
    (fault,) = FaultPlan.from_data([{**GOOD, "target": [1, 3]}]).faults
    assert fault.target == (1, 3)
    assert FaultPlan.from_data(FaultPlan((fault,)).to_data()).faults == (fault,)
