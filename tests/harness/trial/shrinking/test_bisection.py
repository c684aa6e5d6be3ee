"""A cohort shrinks to one short sequence even if its problem names no object."""

import pytest
from tests.harness.trial.live.carts import Store, trial_of

from seatrial.checkers.problems import Problem, Signature
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.trial.shrinking.attempts import Attempt, Bench
from seatrial.harness.trial.shrinking.bisection import bisect_cohort

CRASH = Problem(signature=Signature("process-crashed"), message="")


def crashing_on_loading_a_locked_cart(trials):
    (trial,) = trials
    loaded = []
    store = Store(lambda cart, kind: loaded.append(cart["locked"] and bool(cart["items"])))
    store.run(trial)
    return [Attempt(trial, RunSummary(problems=(CRASH,) * any(loaded)))]


@pytest.mark.slow
@pytest.mark.full
def test_a_crash_in_recovery_is_traced_to_the_changes_of_one_object():
    trial, store = trial_of("kill", "kill", objects=8), Store()
    store.run(trial)
    bench = Bench(run=crashing_on_loading_a_locked_cart)
    *_, last = bench.take(bisect_cohort(trial, store.record, CRASH.signature, bench))
    assert (last.trial.only_sequence.name, last.size.changes) == ("create + add(price) + lock", 3)
    assert len(last.trial.plan) == 1
