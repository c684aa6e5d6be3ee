"""A fault is known by its traits, whatever its name and its messages are."""

from dataclasses import replace

import pytest

from seatrial.fault_traits import Trait, traits_by_name
from seatrial.harness.faults.registry import FAULTS
from seatrial.history import FaultEvent, parse_record, to_json

HELD = "a thread of node 2 was held at: site file:0000abcd, openat db.tmp"


def event(name, **fields):
    return FaultEvent(time_ns=1, type="inject", id=0, fault=name, description="", **fields)


@pytest.mark.parametrize("name", FAULTS)
def test_an_earlier_record_has_the_traits_that_its_fault_declares(name):
    if traits_by_name(name):
        assert set(traits_by_name(name)) == set(FAULTS[name].traits) - {Trait.NEEDS_LOAD}


def test_declared_traits_are_stored_and_override_the_name():
    for stored in (event("kill", traits=()), event("unplug", traits=(Trait.STOPS_PROCESS,), held_node=2)):
        loaded = parse_record(to_json(stored), FaultEvent)
        assert loaded == stored
        assert loaded.has(Trait.STOPS_PROCESS) == (stored.fault == "unplug")


def test_only_an_earlier_record_has_its_sentence_parsed():
    earlier = event("kill", evidence={"trigger": HELD})
    assert (earlier.held_node, earlier.held_site, earlier.held_call) == (2, "file:0000abcd", "openat db.tmp")
    assert replace(earlier, evidence={"trigger": "other words"}).held_node == 2
    assert event("kill", traits=(), evidence={"trigger": HELD}).held_node is None
