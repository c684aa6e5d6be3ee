"""A search lists its gaps in testing, and recommends one setting."""

import pytest
from msgspec import structs
from tests.harness.search.made_up import finished, searched

from seatrial.checkers.access import DECLARED_CHANGE
from seatrial.checkers.counts import Count, CountKind
from seatrial.harness.search.checklist.items import ShownItem
from seatrial.harness.search.checklist.judging import ItemState
from seatrial.harness.search.present.gaps import (
    best_setting,
    count_of_not_tested,
    not_tested,
    with_shared_reasons,
)

TERMS = Count(CountKind.STATUS_FIELDS, "term", 5)
PASSED = ShownItem(name="a", title="a", state=ItemState.PASSED, detail="fine")
LACKING = ShownItem(name="b", title="b", state=ItemState.NOT_TESTED, detail="it requires add_member")


def result(**fields):
    usual = {"system": "store.toml", "nodes": [3], "established": [TERMS], "is_still_gaining": False}
    return structs.replace(searched(finished()).result(), **usual | fields)


def test_every_kind_of_omission_is_listed_and_counted_without_a_label_of_its_own():
    some = result(
        faults={"kill": 1, "pause": 0, "cpu": 0},
        not_tested=["not tested: deletions"],
        unusable_nodes={"1": "it needs peers"},
        why_not_exact="no namespaces",
    )
    listed = ["faults that never took effect: pause, cpu", "deletions", "--nodes 1: it needs peers"]
    assert not_tested(some) == [*listed, "--env exact: no namespaces"]
    assert count_of_not_tested(some) == "2 kinds of fault and 3 other things"
    assert not_tested(result()) == []


@pytest.mark.parametrize(
    ("fields", "advice"),
    [
        ({}, "under [operations]"),
        ({"checklist": [LACKING], "established": []}, "it requires add_member"),
        ({"established": [], "is_still_gaining": True}, "under [status]"),
        ({"established": [], "nodes": [1], "is_still_gaining": True}, "still reaching new behavior"),
        ({"checklist": [PASSED, LACKING]}, "'b' was not tested: it requires add_member"),
        ({}, "under [operations]"),
    ],
)
def test_the_setting_that_would_test_the_most(fields, advice):
    assert advice in best_setting(result(**fields))


def test_no_setting_is_recommended_that_the_system_has_or_cannot_have():
    assert best_setting(result(system="etcd", established=[])) == ""
    assert best_setting(result(established=[TERMS, Count(CountKind.REQUESTED, f"{DECLARED_CHANGE}add", 1)])) == ""


def test_items_that_were_not_tested_for_one_reason_share_a_line():
    items = [PASSED, LACKING, structs.replace(PASSED, name="c", title="c"), structs.replace(LACKING, name="d")]
    assert [one.title for one in with_shared_reasons(items)] == ["a", "2 items: b, d", "c"]
