"""A trial that an earlier release stored keeps the meaning that it had then."""

import hashlib
import json

import pytest
from msgspec.structs import asdict

from seatrial.harness.trial.settings.earlier_releases import upgraded
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.resolver import resolve


def test_a_stored_trial_of_an_earlier_release_keeps_its_planner_and_its_rate():
    earlier = asdict(Trial(faults=("kill",), environment="exact"))
    for options in ({}, {"duration_s": 5.0}):
        trial = resolve(options, earlier)
        assert (trial.planner, trial.rate, trial.load_shape) == (1, None, None)
        assert resolve({}, asdict(trial)) == trial


def test_a_trial_with_episodes_that_release_0_2_stored_keeps_its_plan():
    faults = ("kill", "partition", "pause", "slow-disk")
    stored = {"system": "etcd", "faults": faults, "seed": 7, "duration_s": 120.0, "fault_duration_s": (0.2, 9)}
    plan = Prepared.of(resolve({}, stored | {"planner": 2, "tunables": {}})).plan
    assert hashlib.sha256(json.dumps(plan.to_data()).encode()).hexdigest()[:16] == "94d4bb8a39a598e3"


def stored_by_release_0_1(**fields):
    file = {"system": "nats", "nodes": 3, "environment": "local", "workloads": ("kv",), "faults": ("kill",)}
    return file | {"duration_s": 30.0, "seed": 1, "read_from": "leader", "options": {}} | fields


@pytest.mark.parametrize(
    ("fields", "options", "version"),
    [
        ({}, {}, "2.12.1"),
        ({}, {"system": "nats"}, "2.12.1"),
        ({"version": "2.10.0"}, {}, "2.10.0"),
        ({"options": {"binary": "/bin/true"}}, {}, None),
        ({}, {"system": "etcd"}, None),
    ],
)
def test_the_default_version_of_that_release_runs_unless_another_program_was_chosen(fields, options, version):
    assert upgraded(stored_by_release_0_1(**fields), options).get("version") == version


@pytest.mark.parametrize(
    "file",
    [{"system": "nats", "faults": ("kill",)}, stored_by_release_0_1(planner=2), stored_by_release_0_1(format=2)],
    ids=["handwritten", "handwritten with every key", "current"],
)
def test_any_other_file_gets_the_defaults_of_today(file):
    assert upgraded(file, {}) == file
