"""The record of a live cluster gets the contents of the nodes' logs, and is stored before it is judged."""

import pytest
from tests.harness.trial.judge.records import history, load

from seatrial.checkers.base import Evidence, Validity
from seatrial.checkers.stops import unspecified
from seatrial.harness.cluster.errors import NodeExited
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.checking import Checks, judge
from seatrial.harness.trial.judge.run_record import Observations, RunRecord, load_crashes
from seatrial.harness.trial.live.live_record import judge_live

LOG = """store.c:7:5: runtime error: signed integer overflow: 2147483647 + 1 cannot be represented in type 'int'
Exception in thread Thread-1 (apply):
Traceback (most recent call last):
  File "/store/node.py", line 3, in apply
ValueError: the index is behind
"""
EVIDENCE = Evidence(history=history(*load(range(3))))


@pytest.fixture
def run(tmp_path):
    run = RunDirectory(tmp_path)
    run.node(1).mkdir(parents=True)
    (run.node(1) / "stderr.log").write_text(LOG)
    return run


def anomalies(result):
    return {signature.anomaly for signature in result.problems}


def test_the_logs_of_the_nodes_are_judged_and_nothing_is_written_unless_it_is_requested(run):
    record = RunRecord(EVIDENCE, [], Observations(nodes=(1,)))
    assert judge_live(record, Checks()).validity is Validity.VALID
    assert anomalies(judge_live(record, Checks(), run)) == {"sanitizer-report", "thread-died"}
    assert not (run.observations.exists() or run.crashes.exists())


def test_the_stored_record_gives_the_same_problems_without_the_logs(run):
    record = RunRecord(EVIDENCE, [NodeExited("node 1", 1, "panic: a gap")], Observations(nodes=(1,)))
    live = judge_live(record, Checks(), run, store=True)
    stored = judge(RunRecord(EVIDENCE, load_crashes(run), Observations.load(run)), Checks())
    assert anomalies(live) == {"process-crashed", "sanitizer-report", "thread-died"}
    assert stored.problems == live.problems


def test_the_record_is_stored_before_a_checker_can_be_interrupted(run):
    class Interrupted:
        name = "interrupted"

        def check(self, evidence):
            raise KeyboardInterrupt

    record = RunRecord(EVIDENCE, [], Observations(nodes=(1,), stops=unspecified(["cut short"])))
    with pytest.raises(KeyboardInterrupt):
        judge_live(record, Checks([Interrupted()]), run, store=True)
    assert [stop.text for stop in Observations.load(run).stops] == ["cut short"]
