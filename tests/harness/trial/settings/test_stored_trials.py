"""A stored trial keeps its plan and its settings, or else says what has changed."""

import msgspec
import pytest

from seatrial.harness.trial.runners.exact.inside import Order
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.resolver import resolve
from seatrial.harness.trial.settings.stored_trials import OTHER_PLAN, upgraded

FIRST_FORMAT = {"system": "nats", "nodes": 3, "environment": "local", "workloads": ["kv"], "faults": ["kill"]}
FIRST_FORMAT |= {"duration_s": 30.0, "seed": 1, "read_from": "leader", "options": {}}
PLAN = [{"at_us": 1234, "duration_us": 5678, "kind": "kill", "target": "one"}]
DIGESTS = {1: "a8b37a059fa5a7b4", 2: "b7de3ca118cbf598"}  # those that 0.10.0 gives these settings, by planner


def loaded(fields, tmp_path):
    (file := tmp_path / "trial.toml").write_bytes(msgspec.toml.encode(fields))
    return resolve({}, Trial.read_fields(file)), Trial.differences_of(file)


def first_fault_us(trial):
    return Prepared.of(trial, with_workloads=False).plan.faults[0].at_us


@pytest.mark.parametrize("stored", [{}, {"format": 2, "planner": 1}, {"format": 2, "planner": 2, "tunables": {}}])
def test_a_stored_plan_runs_unchanged_until_its_settings_change(stored, tmp_path):
    file = FIRST_FORMAT | stored | {"generated": {"inputs": DIGESTS[stored.get("planner", 1)], "plan": PLAN}}
    trial, differences = loaded(file, tmp_path)
    assert (first_fault_us(trial), differences) == (1234, [])
    assert (trial.tunables, trial.load_shape, trial.fault_duration_s) == ({}, None, None)
    assert first_fault_us(loaded(file | {"seed": 2}, tmp_path)[0]) != 1234


def test_the_order_of_a_recording_keeps_its_plan():
    stored = FIRST_FORMAT | {"planner": None, "generated": {"inputs": DIGESTS[1], "plan": PLAN}}
    order = Order.decode(msgspec.json.encode({"trial": stored, "directory": "/"}))
    assert list(order.trial.stored_plan) == PLAN


@pytest.mark.parametrize(
    ("file", "is_told"),
    [
        (FIRST_FORMAT, True),
        (FIRST_FORMAT | {"planner": 2, "tunables": {}}, True),
        ({"faults": ["kill"], "planner": 1}, True),
        ({"faults": ["kill"], "planner": 2}, False),
        ({"faults": ["kill"]}, False),
    ],
)
def test_a_trial_whose_planner_is_gone_gets_episodes_and_says_so(file, is_told, tmp_path):
    trial, differences = loaded(file, tmp_path)
    assert Prepared.of(trial, with_workloads=False).plan.episodes()
    assert differences == [OTHER_PLAN] * is_told
    assert any(OTHER_PLAN in warning for warning in Trial.warnings_about(tmp_path / "trial.toml")) == is_told


@pytest.mark.parametrize(
    ("stored", "is_told"),
    [
        ({"format": 2}, True),
        ({"format": 2, "operations_edition": "0.7"}, False),
        ({"format": 2, "operations_edition": "0.7", "system": "redis"}, True),
        ({"format": 2, "operations_edition": "0.8", "system": "redis"}, False),
        ({"format": 2, "workloads": ["kv"]}, False),
        ({"format": 2, "system": "store.toml"}, False),
        ({"format": 3}, False),
        ({}, False),
    ],
)
def test_a_trial_with_earlier_operations_says_so(stored, is_told):
    fields, differences = upgraded({"system": "etcd", "workloads": ["operations"], **stored})
    assert "operations_edition" not in fields
    assert ["earlier operations" in text for text in differences] == [True] * is_told


@pytest.mark.parametrize(
    ("fields", "version"),
    [({}, "2.12.1"), ({"version": "2.10.0"}, "2.10.0"), ({"options": {"binary": "/bin/true"}}, None)],
)
def test_the_default_version_of_its_release_runs_unless_another_program_was_chosen(fields, version):
    assert upgraded(FIRST_FORMAT | fields).fields.get("version") == version


def test_the_name_and_the_position_of_an_obligation_give_its_load():
    plan = [PLAN[0] | {"obligation": name} for name in ("kill at rest", "kill", "kill")]
    assert [fault["load"] for fault in upgraded({"plan": plan}).fields["plan"]] == [
        "at-rest",
        "steady",
        "quiet-recovery",
    ]


@pytest.mark.parametrize(("stored", "message"), [({"format": 4}, "upgrade Seatrial"), ({"generated": 5}, "generated")])
def test_a_later_format_or_a_malformed_field_is_rejected(stored, message, tmp_path):
    with pytest.raises(BadTrial, match=message):
        loaded(FIRST_FORMAT | stored, tmp_path)
