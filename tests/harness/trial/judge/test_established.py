"""The counts of what a run established, against their definitions."""

import random
from dataclasses import replace

import pytest
from tests.harness.trial.judge.records import SECOND, fault, history, load

from seatrial.checkers.base import Evidence
from seatrial.checkers.counts import CountKind, total
from seatrial.checkers.raft_invariants import RaftInvariants
from seatrial.harness.trial.judge.checking import Checks, judge
from seatrial.harness.trial.judge.established import established_by
from seatrial.harness.trial.judge.run_record import RunRecord
from seatrial.history import StatusSample


def read_back(operations, faults):
    return total(established_by(Evidence(history=history(*operations), faults=faults)), CountKind.READ_AFTER_CRASH)


def test_a_write_counts_once_if_a_crash_lies_between_it_and_a_read_of_its_value():
    for seed in range(50):
        rng = random.Random(seed)
        writes = [(at + 0.2, "write", rng.choice("ab"), at, rng.choice(["ok", "fail"]), at) for at in range(12)]
        reads = [(at + 0.5, "read", rng.choice("ab"), None, "ok", rng.randint(0, at)) for at in range(16)]
        kinds = {at: rng.choice(["kill", "power-failure", "pause", "terminate"]) for at in rng.sample(range(16), 4)}
        crashes = [at for at, kind in kinds.items() if kind in ("kill", "power-failure")]
        expected = set()
        for written, _, key, value, outcome, _ in writes:
            seen = [read[0] for read in reads if (read[2], read[5]) == (key, value)]
            if outcome == "ok" and any(written < crash < at for crash in crashes for at in seen):
                expected.add(value)
        faults = [event for at, kind in kinds.items() for event in fault(kind, at, at, at)]
        assert read_back(writes + reads, faults) == len(expected)


@pytest.mark.parametrize(
    ("write", "read", "count"),
    [
        (("append", "log/0", 7, "ok", [0, 7]), ("final-read", "log/0", None, "ok", [[0, 7], [1, 8]]), 1),
        (("enqueue", "q", 7, "ok", None), ("dequeue", "q", None, "ok", 7), 1),
        (("txn", None, [["append", 1, 7]], "ok", None), ("txn", None, [["r", 1, None]], "ok", [["r", 1, [7]]]), 1),
        (("delete", "a", None, "ok", None), ("read", "a", None, "ok", None), 0),
    ],
)
def test_the_writes_of_other_workloads(write, read, count):
    assert read_back([(1, *write), (5, *read)], fault("kill", 0)) == count


def statuses_of(leaders):
    """Return one status every 10 s, each of the leader of a new term."""
    return [
        StatusSample(time_ns=10 * term * SECOND, node=node, group="g", role="leader", term=term)
        for term, node in enumerate(leaders)
    ]


@pytest.mark.parametrize(
    ("leaders", "writes", "count"), [([1, 2, 3], [5, 15, 25], 2), ([1, 2, 3], [5, 25], 0), ([1, 1, 3], [5, 25], 1)]
)
def test_a_failover_counts_if_both_leaders_had_a_write(leaders, writes, count):
    evidence = Evidence(history=history(*load(writes)), statuses=statuses_of(leaders))
    assert total(established_by(evidence), CountKind.FAILOVERS) == count


@pytest.mark.parametrize(("reported", "counts"), [(3, [2, 1]), (2, [1, 0]), (0, [0, 0])])
def test_terms_that_are_no_longer_reported_are_not_counted(reported, counts):
    statuses = [one if one.term < reported else replace(one, term=None) for one in statuses_of([1, 1, 1])]
    faults = [replace(event, targets=(1,)) for event in fault("kill", 0, 12, 14)]
    result = judge(
        RunRecord(Evidence(history=history(), statuses=statuses, faults=faults)), Checks((), [RaftInvariants()])
    )
    subjects = ("term", "term across a restart")
    assert [total(result.established, CountKind.STATUS_FIELDS, subject) for subject in subjects] == counts


def test_maintenance_that_was_only_refused_is_an_omission():
    faults = fault("maintenance", 0, refused_operations={"backup": "HTTP 500", "report": "HTTP 503"})
    faults += fault("maintenance", 1, accepted_operations={"report": 2})
    result = judge(RunRecord(Evidence(history=history(), faults=faults)), Checks())
    assert [omission.subject for omission in result.not_tested] == ["maintenance:backup"]
    assert total(result.established, CountKind.ACKNOWLEDGED, "maintenance:report") == 2


def test_a_node_that_has_stopped_reporting_its_term_is_not_among_the_last_statuses():
    said = [(1, "leader", 2), (2, "follower", 2), (1, None, None), (2, "follower", None)]
    statuses = [StatusSample(time_ns=0, node=node, group="g", role=role, term=term) for node, role, term in said]
    assert total(established_by(Evidence(history=history(), statuses=statuses)), CountKind.LAST_STATUSES, "term") == 1
