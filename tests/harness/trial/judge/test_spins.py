"""A spinning thread fails a run, unless the system declares busy polling and the thread has done no harm."""

import pytest
from tests.harness.trial.judge.records import SECOND

from seatrial.checkers.base import Evidence
from seatrial.engine.loops import Loop
from seatrial.harness.trial.judge.checking import Checks, judge
from seatrial.harness.trial.judge.loops import verdict_of_loops
from seatrial.harness.trial.judge.run_record import EnvironmentRecord, Observations, RunRecord
from seatrial.history import History, Op, OpType


def count(*, hung=(), call="", f="write", busy_polling=False):
    """Return the number of problems. The loop begins with the third of six writes."""
    history = History()
    for number in range(6):
        for delay, kind in enumerate([OpType.INVOKE, OpType.INFO if number in hung else OpType.OK]):
            time_ns = (2 * number + delay) * SECOND
            history.append(Op(index=len(history), time_ns=time_ns, client=number, type=kind, f=f, node=1))
    loops = verdict_of_loops([Loop(1, 4 * SECOND, 20 * SECOND, call, None)], {}, origin_ns=0)
    observed = Observations(environment=EnvironmentRecord(verdicts=[loops], busy_polling=busy_polling))
    result = judge(RunRecord(Evidence(history=history), observed=observed), Checks())
    return len(result.problems)


@pytest.mark.parametrize("run", [{}, {"hung": [0, 4]}, {"hung": [2, 5], "f": "do:backup"}])
def test_a_spin_beside_a_serving_node_must_be_declared(run):
    assert (count(**run), count(**run, busy_polling=True)) == (1, 0)


@pytest.mark.parametrize("harm", [{"hung": [2]}, {"hung": [4, 5]}, {"call": "read"}])
def test_a_hung_request_or_a_failing_call_always_count(harm):
    assert count(**harm) == count(**harm, busy_polling=True) == 1
