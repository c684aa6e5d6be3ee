"""Renamed attributes and methods keep working under their old names, also in a user's subclass."""

from typing import ClassVar

import pytest

from seatrial.api import Fault
from seatrial.harness.cluster.machine_faults import Machines
from seatrial.harness.faults import base
from seatrial.harness.faults.plan import RAPID, parse_kinds
from seatrial.harness.faults.process import Kill, Restart, Terminate
from seatrial.harness.faults.released.sequential import generate, pace_of
from seatrial.scenario import ScenarioCluster

ATTRIBUTES = [("crash", "kills_only"), ("by_name", "explicit_only"), ("on_us", "duration_range_us")]
METHODS = [
    (ScenarioCluster, "lacks", "unsupported_reason"),
    (ScenarioCluster, "look", "sample_statuses"),
    (ScenarioCluster, "hear", "record_messages"),
    (Machines, "lacks", "unsupported_reason"),
]
OLD_FAULT = """
from seatrial.api import Fault

class Old(Fault):
    crash = True
    on_us = (123_456, 123_456)
"""


def subclass(*bases, **attributes):
    return type(bases[-1])("Mine", bases, attributes)


def test_built_in_faults_have_the_old_attributes():
    assert (Fault.crash, Fault.by_name, Fault.on_us) == (False, False, None)
    assert (Kill.crash, Kill().crash, Terminate.crash, Restart.on_us) == (True, True, False, (0, 0))
    assert base.NothingToHit is base.NoTarget


@pytest.mark.parametrize("names", ATTRIBUTES)
@pytest.mark.parametrize("first", [0, 1])
@pytest.mark.parametrize("second", [0, 1])
def test_the_nearest_definition_of_either_name_wins(names, first, second):
    parent = subclass(Fault, **{names[first]: "parent"})
    mixin = type("Mixin", (), {"__slots__": (), names[second]: "mixin"})
    expected = [
        (parent, "parent"),
        (subclass(parent), "parent"),
        (subclass(parent, **{names[second]: "child"}), "child"),
        (subclass(mixin, parent), "mixin"),
        (subclass(subclass(Fault), parent), "parent"),
    ]
    for fault, value in expected:
        assert [getattr(owner, name) for owner in (fault, fault()) for name in names] == [value] * 4


def test_an_old_attribute_can_be_annotated_or_assigned_later():
    class Mine(Kill):
        crash: ClassVar[bool] = False

    Mine.on_us = (1, 2)
    assert (Mine.kills_only, Mine.duration_range_us) == (False, (1, 2))
    assert (Kill.kills_only, Kill.duration_range_us) == (True, None)


def test_the_planner_honors_the_old_attributes(tmp_path):
    (tmp_path / "old_attributes.py").write_text(OLD_FAULT)
    choices = parse_kinds(f"{tmp_path}/old_attributes.py:Old")
    assert pace_of(choices) is RAPID
    plan = generate(choices, nodes=3, duration_us=10_000_000, seed=1)
    assert {fault.duration_us for fault in plan.faults} == {123_456}


@pytest.mark.parametrize(("cls", "old", "new"), METHODS)
def test_an_override_of_either_method_name_applies_to_both(cls, old, new):
    def override(self):
        pass

    inherited = getattr(cls, new)
    assert getattr(cls, old) is inherited
    for name in (old, new):
        for mine in (subclass(cls, **{name: override}), subclass(type("Mixin", (), {name: override}), cls)):
            assert getattr(mine, old) is getattr(mine, new) is override
    assert getattr(cls, old) is getattr(cls, new) is inherited
