"""An outage is named after a thread only if others wait for it, or if it cannot send. Any other thread may be idle."""

import pytest

from seatrial.checkers.base import Evidence
from seatrial.checkers.problems import Harm
from seatrial.engine.stacks import Occasion, Stack, Thread, waiters_of
from seatrial.frames import CHANNEL, CONDITION, LOCK, Frame
from seatrial.harness.search.findings.stored_findings import StoredCause, StoredFinding
from seatrial.harness.trial.judge.checking import Checks, judge
from seatrial.harness.trial.judge.conditions import Claims
from seatrial.harness.trial.judge.run_record import EnvironmentRecord, Observations, RunRecord
from seatrial.history import History

WAITS = {"await_work": CONDITION, "receive": CHANNEL, "send": CHANNEL, "update": LOCK}


class Lines(dict):
    """The source lines of each stack."""

    thread_of = dict.__getitem__


def outage_with(*looks, are_goroutines=False):
    """Return the problem of an outage. Each look lists the function in which each thread was at that time."""
    lines = Lines()
    for time_ns, functions in enumerate(looks):
        for number, function in enumerate(functions, 1):
            stack = Stack(Occasion.OUTAGE, 1, time_ns, 0 if are_goroutines else number, True, 0, (number,))
            frames = (Frame(function, "main.go", "7"),)
            lines[stack] = Thread(stack, frames, WAITS[function], False, function == "send")
    environment = EnvironmentRecord(waiters=waiters_of(list(lines), lines))
    observed = Observations(claims=Claims(outage="no write was accepted"), environment=environment)
    (problem,) = judge(RunRecord(Evidence(history=History()), observed=observed), Checks()).problems.values()
    return problem


def is_described_by_entry_at(place, problem):
    cause = StoredCause(harm=Harm.OUTAGE, anomaly="no-recovery", place=place, is_root_cause=True)
    return StoredFinding(title="known", cause=cause, trial={}).describes(problem)


@pytest.mark.parametrize(
    ("functions", "title"),
    [
        (["await_work"], "no-recovery"),
        (["receive", "await_work"], "no-recovery"),
        (["await_work", "send"], "no-recovery in send"),
        (["await_work", "update"], "no-recovery in update"),
    ],
)
def test_an_idle_thread_is_not_in_the_title_and_matches_no_entry(functions, title):
    problem = outage_with(functions)
    assert (problem.signature.describe(), len(problem.threads)) == (title, len(functions))
    for place in WAITS:
        assert is_described_by_entry_at(place, problem) == title.endswith(f" in {place}")


@pytest.mark.parametrize(
    ("looks", "are_goroutines", "is_blamed"),
    [
        ([["update"], ["update"], ["update", "update"]], True, True),
        ([["update", "update"], ["update", "receive"], ["update", "update"]], True, False),
        ([["update"], ["update"], ["receive"]], True, False),
        ([["update", "receive"], ["update", "receive"]], False, True),
        ([["update", "receive"], ["receive", "update"]], False, False),
    ],
)
def test_a_lock_is_blamed_only_if_nobody_takes_it(looks, are_goroutines, is_blamed):
    problem = outage_with(*looks, are_goroutines=are_goroutines)
    assert problem.signature.describe() == ("no-recovery in update" if is_blamed else "no-recovery")
    assert any("a lock" in text for text in problem.threads) is is_blamed
    assert is_described_by_entry_at("update", problem) is is_blamed
