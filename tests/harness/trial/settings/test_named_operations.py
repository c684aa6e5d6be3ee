"""Trials and findings from release 0.6.0 keep their original operations."""

import dataclasses

import pytest
from msgspec.structs import replace

from seatrial.checkers.problems import Harm
from seatrial.harness.operations.sources import Sourced
from seatrial.harness.search.draw.cohorts import cohort_trial
from seatrial.harness.search.draw.trials import Space
from seatrial.harness.search.findings.stored_findings import StoredCause, StoredFinding
from seatrial.harness.search.resuming import with_accepted_operations
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.named_operations import driver_of
from seatrial.harness.trial.settings.resolver import resolve
from seatrial.harness.trial.shrinking.reproduction import Reproduction
from seatrial.harness.trial.shrinking.sequences import changes_of

ETCD = {"system": "etcd", "workloads": ("operations",)}
CAUSE = StoredCause(harm=Harm.DATA, anomaly="answer-changed")
RELEASED = StoredFinding(title="old", cause=CAUSE, trial={"nodes": 1, "workloads": ["operations"], "seed": 1})


def draws_arguments(trial):
    return changes_of(trial)["put"].arguments is not None


@pytest.fixture(scope="module")
def space():
    return Space.of(ETCD | {"environment": "local", "faults": ("kill",), "seed": 1})


@pytest.mark.parametrize(
    ("file", "draws"), [({}, True), ({"format": 2}, False), ({"operations_edition": "0.6"}, False)]
)
def test_a_trial_keeps_its_operations_however_often_it_is_stored(file, draws, tmp_path):
    assert draws_arguments(Trial(**ETCD, **file)) == draws
    resolve({}, ETCD | file).save(path := tmp_path / "trial.toml")
    again = resolve({"seed": 9}, Trial.read_fields(path))
    assert draws_arguments(again) == draws
    assert (str(path) in again.command(path)) != draws


@pytest.mark.parametrize(
    ("system", "edition", "needs_file"),
    [
        ("etcd", "0.6", True),
        ("etcd", "0.7", False),
        ("etcd", "0.8", False),
        ("redis", "0.7", True),
        ("redis", "0.8", False),
    ],
)
def test_a_command_names_the_file_only_if_options_would_give_other_operations(system, edition, needs_file, tmp_path):
    stored = Trial(format=2, system=system, workloads=("operations",), operations_edition=edition)
    assert (str(tmp_path) in stored.command(tmp_path / "trial.toml")) == needs_file


def test_each_finding_keeps_its_operations_in_any_search(space):
    new = StoredFinding.of("new", CAUSE, space.base, space.base, Reproduction())
    for base in (space.base, replace(space.base, operations_edition="0.6")):
        assert draws_arguments(new.trial_for(base)) and not draws_arguments(RELEASED.trial_for(base))


def test_only_an_accepted_finding_of_the_earlier_operations_keeps_them_for_a_search(space):
    accepted = replace(RELEASED, accepted="known")
    of_registers = replace(accepted, trial={"workloads": ["kv"]})
    assert with_accepted_operations(space, [RELEASED, of_registers]) is space
    kept = with_accepted_operations(space, [accepted])
    assert not draws_arguments(kept.trial(1)) and "'old'" in kept.omitted[-1]
    assert cohort_trial(space, 0) and not cohort_trial(kept, 0)


@pytest.mark.parametrize(
    ("fields", "is_described"),
    [({}, True), ({"format": 2, "operations_edition": "0.7"}, False), ({"options": {"appendonly": "no"}}, True)],
)
def test_redis_gets_the_commands_that_it_describes_only_in_a_new_trial(fields, is_described, tmp_path):
    pytest.importorskip("redis")
    trial = resolve({}, {"system": "redis", "workloads": ("operations",), **fields})
    driver = driver_of(trial, trial.options)
    assert issubclass(driver.clients["operations"], Sourced) == is_described
    assert (str(tmp_path) in trial.command(tmp_path / "trial.toml")) != is_described


def test_an_accepted_finding_of_0_7_keeps_the_operations_of_redis_and_changes_nothing_for_etcd(space):
    accepted = replace(RELEASED, accepted="known", trial=RELEASED.trial | {"operations_edition": "0.7"})
    assert with_accepted_operations(space, [accepted]) is space
    of_redis = dataclasses.replace(space, base=replace(space.base, system="redis", operations_edition="0.8"))
    kept = with_accepted_operations(of_redis, [accepted])
    assert kept.base.operations_edition == "0.7" and "the edition 0.8" in kept.omitted[-1]
