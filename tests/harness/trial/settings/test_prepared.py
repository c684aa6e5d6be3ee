"""The driver, the workloads and the plan that a trial's names stand for."""

import pytest

from seatrial.harness.cluster.driver import Driver
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.trial.settings.prepared import Prepared, options_of
from seatrial.harness.trial.settings.resolver import resolve


@pytest.mark.parametrize("node", [0, 4])
def test_a_plan_that_names_a_node_which_is_not_there_is_refused_before_anything_starts(node: int) -> None:
    def trial(target: int) -> Trial:
        return resolve({"plan": ({"at_us": 1, "duration_us": 1, "kind": "kill", "target": [target]},)})

    assert Prepared.of(trial(3)).plan.faults[0].target == (3,)
    with pytest.raises(BadTrial, match=f"kill: there is no node {node}; the cluster has 1 to 3"):
        Prepared.of(trial(node))


@pytest.mark.parametrize(
    ("settings", "name"),
    [({}, ""), ({"checkers": ("kv",)}, ""), ({"unavailability_max_s": 3.0}, "--unavailability-max")],
)
def test_a_limit_on_outages_may_assume_a_majority(settings, name):
    assert Prepared.of(Trial(**settings)).majority_assumed_by() == name


def planned(kind="kill", **fields):
    return {"at_us": 1, "duration_us": 1, "kind": kind, "target": "one", **fields}


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"system": "etcd", "environment": "sim"}, "'etcd' cannot be simulated"),
        ({"checkers": ("registr",)}, "did you mean 'register'"),
        ({"plan": (planned(when={"site": "file"}),)}, "kill: .*--env exact"),
    ],
)
def test_a_trial_that_cannot_run_is_refused_with_the_reason(fields, error):
    with pytest.raises(BadTrial, match=error):
        Prepared.of(Trial(workloads=("kv",), **fields))


def test_handwritten_faults_join_the_generated_ones_in_the_order_of_their_times():
    prepared = Prepared.of(Trial(faults=("kill",), plan=(planned("pause"),), workloads=("kv",)))
    first, *others = prepared.plan.faults
    assert first.kind == "pause" and others and tuple(others) == prepared.generated.faults


def test_a_fault_enables_the_option_that_it_needs_unless_the_user_has_set_it():
    class Store(Driver):
        options_for = {"links": {"proxied": "true"}}  # noqa: RUF012

    def options(kind, **users):
        trial = Trial(tunables={"proxied": "drawn", "batch": "1"}, options=users)
        return options_of(trial, FaultPlan.from_data([planned(kind)]), Store())

    assert options("kill") == {"proxied": "drawn", "batch": "1"}
    assert options("isolate") == {"proxied": "true", "batch": "1"}
    assert options("isolate", proxied="false", batch="2") == {"proxied": "false", "batch": "2"}


@pytest.mark.parametrize(("options", "check"), [({}, "--unavailability-max"), ({"survives_on_all_nodes": "kill"}, "")])
def test_an_option_declares_what_a_named_system_survives(options, check):
    trial = Trial(system="etcd", workloads=("kv",), unavailability_max_s=10, options=options)
    assert Prepared.of(trial).majority_assumed_by() == check
