"""A node that was not added again fails a run only by its wrong data, which is reported as the failed addition."""

from dataclasses import replace

from tests.harness.trial.judge.records import fault
from tests.harness.trial.live.in_memory import Bench, in_virtual_time

from seatrial.checkers.base import Evidence, Validity
from seatrial.checkers.problems import Signature
from seatrial.checkers.stops import StopKind
from seatrial.harness.trial.judge.checking import Checks, judge
from seatrial.harness.trial.judge.run_record import Observations, RunRecord
from seatrial.membership import Standing


async def result_without_node_3(answers=lambda node, key: True, empty_nodes=()):
    """Judge a store with stale reads, whose node 3 was not added again. Return the result and the compared nodes."""
    inject, heal = fault("replace-node", 0, undo_failed=True, not_a_member=3)
    async with Bench(consistency="eventual") as bench:
        bench.state = lambda node: (0, "empty") if node == 3 else (1, "same")
        bench.standings[3] = Standing.UNDECIDED
        for event in (inject, replace(heal, reason="add_member failed")):
            bench.live.on_fault(replace(event, time_ns=bench.recorder.now_ns()))
    bench.answers, bench.empty_nodes = answers, empty_nodes
    await bench.live.finish()
    evidence = Evidence(history=bench.recorder.history, faults=bench.collected.faults)
    record = RunRecord(evidence, observed=Observations(stops=bench.collected.stops))
    return judge(record, Checks(bench.workload.checkers())), {one.node for one in bench.samples if one.digest}


@in_virtual_time
async def test_a_node_that_was_not_added_again_and_refuses_reads_leaves_the_run_unknown():
    result, compared = await result_without_node_3(answers=lambda node, key: node != 3)
    reasons = [(doubt.subject, doubt.text) for doubt in result.doubts]
    assert (result.validity, reasons) == (Validity.UNKNOWN, [(StopKind.MEMBER_NOT_ADDED, "add_member failed")])
    assert compared == {1, 2}


@in_virtual_time
async def test_its_wrong_data_is_a_failed_addition_which_an_entry_of_release_0_9_accepts():
    result, _ = await result_without_node_3(empty_nodes=[3])
    (problem,) = result.problems.values()
    assert (result.validity, problem.signature) == (Validity.INVALID, Signature("add-member-failed"))
    assert problem.message.startswith("add_member failed;")
    assert result.verdicts[0].stats["anomalies"] == {"add-member-failed": 1}
    assert {doubt.caused_by for doubt in result.doubts} == {problem.signature}


@in_virtual_time
async def test_the_wrong_data_of_a_member_keeps_its_name():
    result, _ = await result_without_node_3(empty_nodes=[2])
    assert [*result.problems] == [Signature("diverged")]
