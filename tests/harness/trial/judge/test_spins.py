"""A spinning thread fails a system without an edition only if it has done harm."""

import pytest
from tests.harness.trial.judge.records import SECOND

from seatrial.assumptions import Edition
from seatrial.checkers.base import Evidence
from seatrial.engine.loops import Loop
from seatrial.harness.trial.judge.checking import Checks, judge
from seatrial.harness.trial.judge.loops import verdict_of_loops
from seatrial.harness.trial.judge.run_record import EnvironmentRecord, Observations, RunRecord
from seatrial.history import History, Op, OpType


def counts(*, hung=(), call="", f="write", edition=Edition.BASE, busy_polling=False):
    """Return the numbers of problems and warnings. The loop begins with the third of six writes."""
    history = History()
    for number in range(6):
        for delay, kind in enumerate([OpType.INVOKE, OpType.INFO if number in hung else OpType.OK]):
            time_ns = (2 * number + delay) * SECOND
            history.append(Op(index=len(history), time_ns=time_ns, client=number, type=kind, f=f, node=1))
    loops = verdict_of_loops([Loop(1, 4 * SECOND, 20 * SECOND, call, None)], {}, origin_ns=0)
    observed = Observations(edition=edition, environment=EnvironmentRecord(verdicts=[loops], busy_polling=busy_polling))
    result = judge(RunRecord(Evidence(history=history), observed=observed), Checks())
    return len(result.problems), len(result.warnings)


def test_a_spin_beside_a_serving_node_needs_the_edition():
    assert counts() == counts(hung=[0, 4]) == counts(hung=[2, 5], f="do:backup") == (0, 1)
    assert counts(edition=Edition.V0_7) == (1, 0)
    assert counts(edition=Edition.V0_7, busy_polling=True) == (0, 0)


@pytest.mark.parametrize("harm", [{"hung": [2]}, {"hung": [4, 5]}, {"call": "read"}])
def test_a_hung_request_or_a_failing_call_always_counts(harm):
    assert counts(**harm) == counts(**harm, busy_polling=True) == (1, 0)
