"""An item is judged without the problems that another item shows with fewer or milder faults."""

from itertools import permutations

import pytest
from tests.harness.search.made_up import failure, finished, problem

from seatrial.harness.search.checklist.item_runs import Gap, ItemRun
from seatrial.harness.search.checklist.items import Checklist, PlannedItem
from seatrial.harness.search.checklist.judging import ItemState, judge_item
from seatrial.harness.search.findings.item_evidence import ItemEvidence, Lack, Needs


def run_with(name, kinds, *, ends_trial=False):
    ending = {"doubt": "it ended early", "cause": name} if ends_trial else {}
    run = finished(failure(kinds, name=name), item=ItemEvidence(Needs.MET, "read back"), **ending)
    return ItemRun.of(run.summary, run.examination, nodes=3)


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
    assert (checklist.result_of("restart").state, checklist.result_of("other").state) == (ItemState.FAILED, state)
    assert name in checklist.result_of("other").detail


@pytest.mark.parametrize(
    ("name", "state"),
    [("stale-read", ItemState.PASSED), ("process-crashed", ItemState.FAILED), ("request-hangs", ItemState.FAILED)],
)
def test_each_bug_that_needs_no_fault_fails_the_first_item_that_shows_it(name, state):
    checklist = Checklist(PlannedItem(name=item, title="", seed=0) for item in ("first", "second", "third"))
    for item, anomaly in [("first", "nonlinearizable"), ("second", name), ("third", name)]:
        run = finished(failure("", name=anomaly), faults={}, item=ItemEvidence(Needs.MET, "read back"))
        checklist.add(item, ItemRun.of(run.summary, run.examination, nodes=3))
    assert [checklist.result_of(item.name).state for item in checklist.items] == [
        ItemState.FAILED,
        state,
        ItemState.PASSED,
    ]


PASS = ItemRun(evidence=ItemEvidence(Needs.MET, "read back"))
STALL = ItemRun(evidence=ItemEvidence(Needs.UNMET, "writes stalled", lack=Lack.WRITES))


def failing(*names):
    return ItemRun(evidence=STALL.evidence, failures=[problem(name) for name in names])


def judged(*records, name="restart"):
    return judge_item(name, {name: records})


def test_a_failure_outweighs_a_pass_and_a_pass_outweighs_a_gap_in_any_order():
    assert judged().state is ItemState.PENDING
    for records in permutations([Gap("no time"), STALL, PASS, failing("stale-read")]):
        assert judged(*records).state is ItemState.FAILED
    for records in permutations([Gap("no time"), STALL, PASS]):
        assert judged(*records).state is ItemState.PASSED
    assert judged(STALL, Gap("no time")).detail == "no time"


def test_a_failed_item_names_the_worst_problem_of_each_run_that_adds_one():
    result = judged(failing("process-crashed"), failing("stale-read", "lost-write"))
    assert result.detail.startswith("lost-write: ") and " Also process-crashed: " in result.detail
    assert {signature.anomaly for signature in result.signatures} == {"process-crashed", "stale-read", "lost-write"}
    assert "Also" not in judged(failing("stale-read"), failing("stale-read")).detail
    assert not judged(failing("stale-read")).has_stalled


def test_a_second_trial_does_not_hide_a_stall_without_the_leader():
    assert judged(STALL, PASS, name="leader-killed").has_stalled
    assert judged(STALL, failing("majority-stalls"), name="leader-killed").state is ItemState.FAILED
