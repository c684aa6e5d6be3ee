"""A change of membership that keeps failing is reported with the leader's answer, also if its node has wrong data."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from tests.harness.trial.judge.records import fault
from tests.harness.trial.live.in_memory import Bench, in_virtual_time, seconds_of

from seatrial.checkers.base import Evidence, Validity
from seatrial.checkers.problems import Signature
from seatrial.checkers.stops import StopKind
from seatrial.harness.cluster.driver import NoAnswer
from seatrial.harness.cluster.errors import DeadlineExceeded
from seatrial.harness.faults.membership import MembershipUnchanged, change_members
from seatrial.harness.search.findings.identity import Cause, Fit, explains
from seatrial.harness.trial.judge.checking import Checks, judge
from seatrial.harness.trial.judge.run_record import Observations, RunRecord
from seatrial.history import History

CURL = "curl exited with status 22:  Left Speed\n 0 0 --:--:-- --:--:-- 227\ncurl: (22) The server returned 500"


@pytest.fixture
def log(tmp_path):
    (tmp_path / "log").write_text(5 * ("error: connection refused\n" * 2 + "error: the member did not catch up\n"))
    return tmp_path / "log"


class Members:
    """A cluster whose leader, if it has one, begins to log when it refuses its first change."""

    nodes = (1, 2, 3)
    driver = SimpleNamespace(start_timeout=None)

    def __init__(self, log, refusals, leader=2):
        self.log, self.refusals, self.leader, self.has_refused = log, refusals, leader, False

    def log_files(self, node):
        return [self.log] if node == self.leader and self.has_refused else []

    async def wait_for_leader(self, timeout):
        if self.leader is None:
            raise DeadlineExceeded("leader", timeout, {})
        return self.leader

    async def operate(self, operation, node, leader):
        if self.refusals:
            self.refusals, self.has_refused = self.refusals - 1, True
            raise NoAnswer(CURL)


@in_virtual_time
async def test_a_change_that_is_refused_only_for_a_while_succeeds(log):
    assert await seconds_of(change_members(Members(log, 3), "add_member", 3, 0.9)) < 0.9


@pytest.mark.parametrize(
    ("leader", "outcome"),
    [
        (
            2,
            'the leader, node 2, answered "curl exited with status 22: curl: (22) The server returned 500", and logged '
            '"error: the member did not catch up" 5 times',
        ),
        (None, "no leader was found"),
    ],
)
@in_virtual_time
async def test_a_change_that_keeps_failing_quotes_the_leader(log, leader, outcome):
    with pytest.raises(MembershipUnchanged) as raised:
        await change_members(Members(log, 99, leader), "add_member", 3, 0.9)
    assert str(raised.value) == f"add_member of node 3 kept failing for 0.9 s: {outcome}"


async def result_without_node_3(answers=lambda node, key: True, empty_nodes=()):
    """Judge a store with stale reads, whose node 3 was not added again. Return the result and the polled nodes."""
    inject, heal = fault("replace-node", 0, undo_failed=True, not_a_member=3)
    async with Bench(consistency="eventual") as bench:
        bench.state = lambda node: (0, "empty") if node == 3 else (1, "same")
        for event in (inject, replace(heal, reason="add_member failed")):
            bench.live.on_fault(replace(event, time_ns=bench.recorder.now_ns()))
    bench.answers, bench.empty_nodes = answers, empty_nodes
    await bench.live.finish()
    evidence = Evidence(history=bench.recorder.history, faults=bench.collected.faults)
    record = RunRecord(evidence, observed=Observations(stops=bench.collected.stops))
    return judge(record, Checks(bench.workload.checkers())), {sample.node for sample in bench.samples}


@in_virtual_time
async def test_a_node_that_was_not_added_again_and_refuses_reads_leaves_the_run_unknown():
    result, polled = await result_without_node_3(answers=lambda node, key: node != 3)
    reasons = [(doubt.subject, doubt.text) for doubt in result.doubts]
    assert (result.validity, reasons) == (Validity.UNKNOWN, [(StopKind.MEMBER_NOT_ADDED, "add_member failed")])
    assert polled == {1, 2}


@in_virtual_time
async def test_its_wrong_data_is_a_failed_addition_which_an_entry_of_release_0_9_accepts():
    result, _ = await result_without_node_3(empty_nodes=[3])
    (problem,) = result.problems.values()
    assert (result.validity, problem.signature) == (Validity.INVALID, Signature("add-member-failed"))
    assert problem.message.startswith("add_member failed;")
    assert {doubt.caused_by for doubt in result.doubts} == {problem.signature}
    seen = Cause(signature=problem.signature, former=problem.former, faults=("replace-node",))
    entries = [Cause(signature=Signature("diverged"), faults=(kind,)) for kind in ("replace-node", "partition")]
    assert [explains(entry, seen) for entry in entries] == [Fit.YES, Fit.NO]
    permitted = result.with_documented(lambda anomaly: f"{anomaly.name} is normal", Evidence(history=History()))
    assert permitted.problems[problem.signature].documented == "diverged is normal"


@in_virtual_time
async def test_the_wrong_data_of_a_member_keeps_its_name():
    result, _ = await result_without_node_3(empty_nodes=[2])
    assert [*result.problems] == [Signature("diverged")]
