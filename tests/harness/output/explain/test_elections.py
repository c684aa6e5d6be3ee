"""A story shows the election before a lost or stale value, from whichever record has it."""

import random

import pytest
from tests.harness.output.explain.test_explanations import NODES, SECOND, evidence_of, leading

from seatrial.checkers.base import run_checkers
from seatrial.checkers.linear.checker import Linearizability
from seatrial.harness.output.explain.story import stories_of
from seatrial.harness.trial.judge.result import Result


def steps_of(writer_at, statuses=(), logged=()):
    """Return the steps, other than operations, that lead to a stale read at 20.5 s in a run without faults."""
    operations = [(second, writer_at(second), "write", "k", second) for second in range(1, 21)]
    evidence = evidence_of([*operations, (20.5, 1, "read", "k", 9), (60, 2, "read", "k", 20)], [], statuses)
    verdicts = run_checkers([Linearizability()], evidence)
    problems = [*Result.of(verdicts, evidence.history).problems.values()]
    (story,) = stories_of(problems, verdicts, evidence, logged)
    return [(step.time_ns / SECOND, step.text) for step in story.steps if step.op is None]


def moving(second):
    return 1 if second < 10 else 2


def spread(second):
    return random.Random(second).choice(NODES)


def test_a_status_shows_an_election_that_no_fault_caused():
    assert steps_of(moving, leading(1, 1, [0]) + leading(2, 2, [11])) == [
        (0, "node 1 reports that it is the leader of term 1"),
        (11, "node 2 reports that it is the leader of term 2"),
    ]


def test_the_first_leader_of_a_calm_run_is_no_step():
    assert steps_of(lambda _: 1, leading(1, 1, [0])) == []


@pytest.mark.parametrize("statuses", [[], leading(2, 2, [30])])
def test_the_acknowledgements_show_an_election_that_no_status_has_shown_in_time(statuses):
    assert steps_of(moving, statuses) == [(10, "node 2 acknowledges a write, after node 1 acknowledged the previous 9")]


def test_a_former_leader_that_acknowledges_a_write_is_not_said_to_take_over():
    steps = steps_of(lambda second: 1 if second == 18 else moving(second), leading(1, 1, [0]) + leading(2, 2, [10]))
    assert [time_s for time_s, _ in steps] == [0, 10]


def test_writes_that_any_node_acknowledges_show_no_election():
    assert steps_of(spread) == []
