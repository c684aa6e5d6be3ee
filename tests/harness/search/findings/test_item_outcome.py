from seatrial.checkers.problems import Problem, Signature
from seatrial.harness.search.findings.item_outcome import ItemOutcome, ItemState, Lack


def test_a_failed_item_names_its_worst_problem_and_keeps_all_signatures():
    stale = Problem(signature=Signature("stale-read"), message="an old value")
    lost = Problem(signature=Signature("lost-write"), message="a missing value " * 50)
    outcome = ItemOutcome.of_problems([stale, lost])
    assert outcome.state is ItemState.FAILED
    assert outcome.detail.startswith("lost-write: a missing value") and outcome.detail.endswith(" ...")
    assert outcome.signatures == {stale.signature, lost.signature}


def test_only_an_untested_item_without_writes_has_stalled():
    assert ItemOutcome(ItemState.NOT_TESTED, lack=Lack.WRITES).has_stalled
    assert not ItemOutcome(ItemState.FAILED, lack=Lack.WRITES).has_stalled
    assert not ItemOutcome(ItemState.NOT_TESTED, lack=Lack.SNAPSHOT).has_stalled
