"""A story quotes the error of the harmed node, and none that a fault explains or that a healthy node has too."""

import random
from dataclasses import replace

import pytest
from tests.harness.output.explain.test_explanations import NODES, SECOND, fault
from tests.harness.output.explain.test_run_story import random_statuses, with_slow_lost_writes

from seatrial.checkers.base import Evidence, run_checkers
from seatrial.checkers.durability import Durability
from seatrial.checkers.replica_equality import ReplicaEquality
from seatrial.harness.output.explain.story import stories_of
from seatrial.harness.output.log_lines import LogLine
from seatrial.harness.trial.judge.result import Result
from seatrial.history import History

CAUSE, ROUTINE, REFUSED = "failed to load snapshot 7", "warning: not the leader", "error: dial: connection refused"
FAULTS = [*fault(0, "kill", 3, 10), *fault(1, "kill", 1, 20)]
LOSS = Durability(), with_slow_lost_writes(random.Random(1), FAULTS, [], 3, 5)
DIVERGENCE = (
    ReplicaEquality(),
    Evidence(history=History(), faults=FAULTS, statuses=random_statuses(random.Random(1), 3, 12), nodes=NODES),
)


def last_lines(case, *logged):
    """Return the end of the story of a run whose nodes have logged (node, second, text, number of times)."""
    checker, evidence = case
    lines = [
        LogLine(second * SECOND, str(node), "", text) for node, second, text, times in logged for _ in range(times)
    ]
    verdicts = run_checkers([checker], evidence)
    problems = [*Result.of(verdicts, evidence.history).problems.values()]
    story = stories_of(problems, verdicts, evidence, read_logs=lambda: lines)[0]
    return [line.text for line in story.lines_of_end(problems[0]) if line.kind == "logged"]


@pytest.mark.parametrize("case", [LOSS, DIVERGENCE], ids=["loss", "divergence"])
def test_the_commonest_error_of_the_harmed_node_alone_is_quoted(case):
    noise = [
        (3, 2, ROUTINE, 90),
        (1, 2, ROUTINE, 1),
        (3, 21, REFUSED, 90),
        (3, 12, "applied", 90),
        (2, 12, "error", 90),
    ]
    assert last_lines(case, *noise) == []
    quoted = last_lines(case, *noise, (3, 11, "cannot parse", 1), (3, 12, CAUSE, 4))
    assert quoted == [f'node 3 logged this 4 times, and nodes 1 and 2 never did: "{CAUSE}"']


@pytest.mark.parametrize(
    ("line", "is_quoted"),
    [
        ("WARN failed to send a heartbeat", False),
        ("[WARN] raft: stepping down: error=lease expired", False),
        ('{"level": "warn", "msg": "slow apply", "error": "took 2 s"}', False),
        ("WARN the tail of the log is corrupt", True),
        ("ERROR the index is inconsistent", True),
    ],
)
def test_a_warning_is_quoted_for_a_wrong_read_only_if_it_reports_damage(line, is_quoted):
    assert bool(last_lines(LOSS, (3, 12, line, 5))) == is_quoted


def test_a_panic_is_quoted_with_its_message_and_not_by_its_frames():
    trace = ["thread 'worker' (7) panicked at src/main.rs:9:4:", "no inbox", "   1: core::panicking::panic_fmt"] * 2
    (quoted,) = last_lines(DIVERGENCE, *((3, 12, line, 1) for line in trace))
    assert quoted.endswith('2 times, and nodes 1 and 2 never did: "panicked at src/main.rs:9: no inbox"')


def test_a_node_that_cannot_connect_long_after_the_faults_is_quoted():
    assert REFUSED in last_lines(DIVERGENCE, (3, 35, REFUSED, 2))[0]


def test_a_node_that_was_hit_later_counts_as_healthy_only_if_it_was_compared():
    logged = [(3, 12, CAUSE, 1), (1, 23, CAUSE, 1)]
    assert last_lines(LOSS, *logged) == [f'node 3 logged this once, and node 2 never did: "{CAUSE}"']
    assert last_lines(DIVERGENCE, *logged) == []


def test_an_error_that_every_node_logs_after_a_restart_is_not_quoted():
    checker, evidence = LOSS
    restarted = replace(evidence, faults=[replace(event, targets=NODES) for event in fault(0, "kill", 3, 10)])
    assert last_lines((checker, restarted), *((node, 12, CAUSE, 1) for node in NODES)) == []
