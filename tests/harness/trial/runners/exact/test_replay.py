import random

from seatrial.harness.trial.runners.exact.replay import RESOLUTION_NS, decisive_count, inevitable_interval

SECOND = 10**9


def test_the_interval_holds_the_decisive_moment_even_if_some_earlier_futures_fail():
    decisive = 6_540_000_000
    start, end = inevitable_interval(lambda at_ns, future: at_ns >= decisive or future == 0, 30 * SECOND)
    assert start < decisive <= end <= start + RESOLUTION_NS
    assert inevitable_interval(lambda at_ns, future: True, 30 * SECOND) is None


def test_the_decisive_fault_separates_a_passing_run_from_a_failing_one():
    rng = random.Random(1)
    for count in list(range(9)) * 20:
        fails = [*rng.choices([False, True], k=count), True]
        found = decisive_count(fails.__getitem__, count)
        assert fails[found]
        assert found == 0 or not fails[found - 1]
