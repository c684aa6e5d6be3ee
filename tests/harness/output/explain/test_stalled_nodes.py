"""A stall is told with each node's last role and term, and with its first panic or error."""

from tests.harness.output.explain.test_explanations import NODES, SECOND, fault
from tests.harness.trial.judge.records import history, load

from seatrial.checkers.base import Evidence
from seatrial.checkers.problems import MAJORITY_STALLS, NO_RECOVERY, Problem, Signature
from seatrial.harness.output.explain.story import stories_of
from seatrial.harness.output.log_lines import LogLine
from seatrial.history import StatusSample

PANIC = ["thread 'worker' panicked at src/main.rs:9:4:", "no inbox: SendError", "stack backtrace:", "   0: panic"]


def told(anomaly, statuses=(), logged=()):
    """`statuses` are (second, node, role, term), and `logged` are (second, node, line). Node 3 is killed at 10 s."""
    evidence = Evidence(
        history=history(*load(range(9))),
        faults=fault(0, "kill", 3, 10),
        statuses=[
            StatusSample(time_ns=second * SECOND, node=node, group="", role=role, term=term)
            for second, node, role, term in statuses
        ],
        nodes=NODES,
    )
    lines = [LogLine(second * SECOND, str(node), "", text) for second, node, text in logged]
    time_ns = evidence.faults[-1].time_ns if anomaly == MAJORITY_STALLS else None
    problem = Problem(signature=Signature(anomaly), message="no write", time_ns=time_ns)
    return stories_of([problem], [], evidence, read_logs=lambda: lines)[0].stalled_nodes


def test_each_node_has_its_last_role_and_its_first_panic_or_error():
    statuses = [(1, 1, "leader", 1), (30, 1, "candidate", 9), (5, 2, "follower", 1), (30, 2, None, None)]
    logged = [
        (1, 1, "error: not the leader"),
        (20, 1, "error: not the leader"),
        (20, 1, "warning: no quorum"),
        (21, 1, "error: entry 9 is missing"),
        (11, 2, "error: an earlier one"),
        *((second, 2, line) for second in (12, 13) for line in PANIC),
        (9, 3, "panic: in the earlier process"),
    ]
    assert told(NO_RECOVERY, [*statuses, (30, 3, "up", None)], logged) == (
        'node 1: candidate in term 9; 1 error, at 21.0 s: "error: entry 9 is missing"',
        "node 2: follower in term 1 until 5.0 s, and no status since; 2 panics, the first at 12.0 s: "
        '"panicked at src/main.rs:9: no inbox: SendError"',
        "node 3: running (it reports no role)",
    )


def test_the_stall_of_a_majority_is_told_as_it_was_before_the_heal():
    of_third = [(9, 3, "leader", 1), (10, 3, None, None)]
    first, third = told(MAJORITY_STALLS, [*of_third, (10, 1, "candidate", 4), (40, 1, "leader", 5)])
    assert first == "node 1: candidate in term 4"
    assert third.startswith("node 3: last seen as leader in term 1, under the fault 'kill")


def test_no_other_problem_lists_the_nodes():
    assert told("lost-write", [(10, 1, "candidate", 4)]) == ()
