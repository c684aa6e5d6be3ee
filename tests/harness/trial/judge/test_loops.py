import pytest

from seatrial.engine.loops import Loop
from seatrial.harness.trial.judge.loops import endless

SECOND = 10**9


@pytest.mark.parametrize(("began_s", "seen_s", "counts"), [(1, 11, True), (1, 10, False), (10, 11, False)])
def test_a_loop_counts_only_if_it_has_lasted_and_has_outlived_the_faults(began_s, seen_s, counts):
    loop = Loop(1, began_s * SECOND, seen_s * SECOND, "accept", None)
    assert endless([loop], healed_ns=10 * SECOND) == ([loop] if counts else [])
