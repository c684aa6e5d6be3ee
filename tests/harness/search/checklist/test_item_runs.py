"""An item is judged without the problems that another item shows with fewer or milder faults."""

import pytest
from tests.harness.search.made_up import failure, finished

from seatrial.harness.search.checklist.item_runs import item_run
from seatrial.harness.search.checklist.items import Checklist, PlannedItem
from seatrial.harness.search.findings.item_outcome import ItemOutcome, ItemState


def run_with(name, kinds, *, ends_trial=False):
    ending = {"doubt": "it ended early", "cause": name} if ends_trial else {}
    run = finished(failure(kinds, name=name), item=ItemOutcome(ItemState.PASSED, "read back"), **ending)
    return item_run(run.summary, run.examination, nodes=3)


@pytest.mark.parametrize(
    ("name", "kinds", "ends_trial", "state"),
    [
        ("term-went-back", "power-failure", False, ItemState.PASSED),
        ("term-went-back", "disk-error kill", False, ItemState.PASSED),
        ("term-went-back", "kill kill", False, ItemState.FAILED),
        ("term-went-back", "partition", False, ItemState.FAILED),
        ("process-crashed", "power-failure", True, ItemState.NOT_TESTED),
        ("lost-write", "power-failure", False, ItemState.FAILED),
    ],
)
@pytest.mark.parametrize("order", [1, -1])
def test_a_problem_that_a_kill_causes_is_no_failure_of_a_harsher_item(name, kinds, ends_trial, state, order):
    checklist = Checklist(PlannedItem(name=item, title="", seed=0) for item in ("restart", "other"))
    runs = [("restart", run_with(name, "kill")), ("other", run_with(name, kinds, ends_trial=ends_trial))]
    for item, run in runs[::order]:
        checklist.add(item, run)
    assert (checklist.outcome_of("restart").state, checklist.outcome_of("other").state) == (ItemState.FAILED, state)
    assert name in checklist.outcome_of("other").detail


@pytest.mark.parametrize(
    ("name", "state"),
    [("stale-read", ItemState.PASSED), ("process-crashed", ItemState.FAILED), ("request-hangs", ItemState.FAILED)],
)
def test_each_bug_that_needs_no_fault_fails_the_first_item_that_shows_it(name, state):
    checklist = Checklist(PlannedItem(name=item, title="", seed=0) for item in ("first", "second", "third"))
    for item, problem in [("first", "nonlinearizable"), ("second", name), ("third", name)]:
        run = finished(failure("", name=problem), faults={}, item=ItemOutcome(ItemState.PASSED, "read back"))
        checklist.add(item, item_run(run.summary, run.examination, nodes=3))
    assert [checklist.outcome_of(item.name).state for item in checklist.items] == [
        ItemState.FAILED,
        state,
        ItemState.PASSED,
    ]
