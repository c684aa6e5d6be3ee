"""Trials and findings from release 0.6.0 keep their original operations."""

import pytest
from msgspec.structs import replace

from seatrial.checkers.problems import Harm
from seatrial.harness.search.cohorts import cohort_trial
from seatrial.harness.search.resuming import with_accepted_operations
from seatrial.harness.search.stored_findings import StoredCause, StoredFinding
from seatrial.harness.search.trials import Space
from seatrial.harness.trial.settings.model import Trial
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
