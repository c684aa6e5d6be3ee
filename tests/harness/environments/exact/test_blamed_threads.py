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


def outage_with(functions):
    lines = Lines()
    for number, function in enumerate(functions, 1):
        stack = Stack(Occasion.OUTAGE, 1, 0, number, True, 0, ())
        lines[stack] = Thread(stack, (Frame(function, "main.go", "7"),), WAITS[function], False, function == "send")
    environment = EnvironmentRecord(waiters=waiters_of(list(lines), lines))
    observed = Observations(claims=Claims(outage="no write was accepted"), environment=environment)
    (problem,) = judge(RunRecord(Evidence(history=History()), observed=observed), Checks()).problems.values()
    return problem


@pytest.mark.parametrize(
    ("functions", "title", "place_in_0_7"),
    [
        (["await_work"], "no-recovery", "await_work"),
        (["receive", "await_work"], "no-recovery", "await_work"),
        (["await_work", "send"], "no-recovery in send", "await_work"),
        (["await_work", "update"], "no-recovery in update", "update"),
    ],
)
def test_the_title_names_no_idle_thread_and_a_released_entry_still_fits(functions, title, place_in_0_7):
    problem = outage_with(functions)
    assert (problem.signature.describe(), len(problem.threads)) == (title, len(functions))

    def is_described(place):
        cause = StoredCause(harm=Harm.OUTAGE, anomaly="no-recovery", place=place, is_root_cause=True)
        return StoredFinding(title="known", cause=cause, trial={}).describes(problem)

    assert is_described(place_in_0_7) and not is_described("receive")
    assert is_described("await_work") == (place_in_0_7 == "await_work")
