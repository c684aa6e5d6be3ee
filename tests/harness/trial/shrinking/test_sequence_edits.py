"""Edits of one sequence can be combined, and a long sequence has few of them."""

from tests.harness.trial.live.carts import Carts

from seatrial.checkers.answers.sequences import Step
from seatrial.harness.operations.declaration import operations_of
from seatrial.harness.trial.shrinking.sequence_edits import Draft, simpler_drafts

ADD = Step("add", {"price": 90, "wrapped": True})


def test_a_merge_has_the_deletions_and_the_arguments_of_both_versions():
    base = Draft({0: Step("create", {}), 1: ADD, 2: ADD, 3: ADD}, 1)
    ours = base.without({1}).changed([3], arguments={"price": 1, "wrapped": True})
    theirs = base.without({2}).changed([3], arguments={"price": 90})
    assert ours.merged(theirs, base).sequence.changes == (Step("create", {}), Step("add", {"price": 1}))


def test_a_thousand_changes_give_few_candidates_of_very_different_lengths():
    drafts = simpler_drafts(Draft(dict.fromkeys(range(1000), ADD), 1), {one.name: one for one in operations_of(Carts)})
    lengths = [len(draft.steps) for draft in drafts]
    assert len(lengths) < 40
    assert {1, 500, 999} <= set(lengths)
