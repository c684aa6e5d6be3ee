"""A finding names the item from which its run comes."""

import pytest
from msgspec import structs
from tests.harness.search.made_up import BASE, failure, finished, searched

from seatrial.harness.search.findings.identity import Cause
from seatrial.harness.search.record.shown_findings import FindingDescriptions, ItemFailure

LOSS = failure("kill", name="lost-write")


def of_item(name, seed=7, seen=LOSS, **fields):
    return ItemFailure(name, structs.replace(BASE, seed=seed), Cause.of(seen, nodes=3), **fields)


@pytest.mark.parametrize(
    ("failures", "item"),
    [
        ([of_item("restart"), of_item("snapshot")], "restart"),
        ([of_item("restart"), of_item("snapshot", seed=0)], "snapshot"),
        ([of_item("restart", is_proven=False)], ""),
        ([of_item("restart", seen=failure("kill", name="process-crashed"))], ""),
    ],
)
def test_the_item_of_the_example_comes_before_the_first_that_showed_the_finding(failures, item):
    (finding,) = FindingDescriptions(searched(finished(LOSS)).findings, (), failures, {}).reported()
    assert finding.item == item


def test_a_snapshot_without_an_absent_follower_is_described_as_that():
    assert "follower" not in of_item("snapshot").describe_scenario()
