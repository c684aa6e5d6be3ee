"""Variations catch a fix that only moves the failure."""

import pytest
from tests.harness.trial.shrinking.pretend import LOST, bench_of, planned
from tests.harness.trial.shrinking.test_verification import OFTEN, SCRIPT

from seatrial.harness.trial.shrinking.verification import Answer
from seatrial.harness.trial.shrinking.verifying import verify


def longest_ms(trial):
    steps = [step for fault in trial.plan for step in fault.get("settings", {}).get("script", ())]
    return max([step["duration_ms"] for step in steps] or [fault["duration_us"] / 1000 for fault in trial.plan])


@pytest.mark.parametrize("script", [SCRIPT, planned(["isolate", "kill"])])
def test_a_fix_that_only_moves_the_window_fails_a_variation(script):
    bench, _ = bench_of(lambda trial, _: [LOST] * (longest_ms(trial) > 2 * longest_ms(script)))
    verification = verify(script, OFTEN, bench)
    assert verification.answer is Answer.STILL_FAILS and "a variation" in verification.describe()
