import tomllib

import pytest
import tomli_w

from seatrial.harness.faults.plan import FaultPlan, parse_kinds

TIMES = {"kind": "rounds", "target": "all", "at_us": 0, "duration_us": 10**8}


def plan_with(*rounds, **settings):
    return FaultPlan.from_data([TIMES | {"settings": {"rounds": list(rounds), **settings}}])


def test_written_rounds_are_an_episode_and_survive_a_toml_file():
    plan = plan_with({"shape": "split", "stranded": "past-snapshot", "order": [2, 1]}, {}, snapshot_every=10)
    stored = tomllib.loads(tomli_w.dumps({"plan": plan.to_data()}))
    assert plan.episodes() == [[0]]
    assert FaultPlan.from_data(stored["plan"]) == plan


@pytest.mark.parametrize(
    ("one", "kinds"),
    [
        ({"served": 3}, ()),
        ({"shape": "star"}, ("partition",)),
        ({"restart": "all"}, ("kill",)),
        ({"shape": "split", "reorder_ms": 9, "kills_leader": True}, ("partition", "reorder", "kill")),
    ],
)
def test_rounds_name_only_the_faults_that_they_inject(one, kinds):
    (fault,) = plan_with(one).faults
    assert fault.kinds == kinds
    assert ("links" in fault.requirements) == ("partition" in kinds)


@pytest.mark.parametrize(
    ("rounds", "message"),
    [
        ([], "length >= 1"),
        ([{}] * 101, "length <= 100"),
        ([{"served": "to-snapshot"}], '"to-snapshot" requires the setting snapshot_every'),
        ([{"served": -1}], "served"),
        ([{"shape": "ring"}], "shape"),
        ([{"writes": 1}], "there is no key 'writes'"),
    ],
)
def test_bad_rounds_are_rejected(rounds, message):
    with pytest.raises(ValueError, match=message):
        plan_with(*rounds)


def test_rounds_are_no_fault_of_the_option():
    with pytest.raises(ValueError, match="require a plan"):
        parse_kinds("rounds")
