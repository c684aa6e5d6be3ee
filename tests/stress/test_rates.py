"""Simulates the discovery of a failure, and its verification without any fix."""

import math
import random
from itertools import islice

import pytest

from seatrial.stress import rates
from seatrial.stress.result import Rate

VERIFICATIONS = 2000


def schedules_until_failure(rng, rate):
    return 1 + int(math.log(1 - rng.random()) / math.log1p(-rate))


def measured(rng, rate, schedules_max):
    """Return what `rates.measure` would, without drawing each schedule."""
    failed = schedules = 0
    while failed < rates.MEASURED_FAILURES:
        schedules += schedules_until_failure(rng, rate)
        if schedules > schedules_max:
            return Rate(failed, schedules_max)
        failed += 1
    return Rate(failed, schedules)


def share_called_fixed(rate_now, needed_of, rng):
    needs = [needed_of() for _ in range(VERIFICATIONS)]
    return sum((1 - rate_now) ** needed for needed in needs if needed is not None) / VERIFICATIONS


@pytest.mark.parametrize("one_in", [2, 10, 100, 1000])
@pytest.mark.parametrize("schedules_max", [50, 10**9], ids=["short", "long"])
def test_at_most_one_in_a_hundred_is_called_fixed_even_if_its_rate_has_halved(one_in, schedules_max):
    rng = random.Random(one_in)

    def needed():
        return rates.schedules_needed(measured(rng, 1 / one_in, schedules_max))

    assert share_called_fixed(1 / one_in, needed, rng) < 0.002
    assert share_called_fixed(0.5 / one_in, needed, rng) < 0.011


@pytest.mark.parametrize(("tests", "one_in"), [(30, 100), (500, 1000)])
def test_the_counts_of_a_discovery_would_call_it_fixed(tests, one_in):
    """A suite shares 2,500 schedules, and only the tests that have failed in their part are verified."""
    rng, schedules = random.Random(1), min(20, 2500 // tests)
    discovered = Rate(1, schedules)
    assert share_called_fixed(1 / one_in, lambda: rates.schedules_needed_by_counts(discovered), rng) > 0.1


def test_the_measurement_ends_at_its_last_failure():
    every_third = (number % 3 == 2 for number in range(10**6))
    assert rates.measure(every_third) == Rate(7, 21)
    assert rates.measure(islice(every_third, 7)) == Rate(2, 7)


def test_without_a_measured_failure_nothing_suffices_and_more_time_is_asked_for():
    assert rates.schedules_needed(Rate(0, 500)) is None
    assert rates.schedules_in_all(Rate(0, 500)) > rates.schedules_in_all(Rate(7, 500)) > 1400


def test_no_more_schedules_are_asked_for_than_the_chance_needs():
    needed = rates.schedules_needed(Rate(7, 700))
    assert (700 / (700 + needed / 2)) ** 7 <= rates.CHANCE < (700 / (700 + (needed - 1) / 2)) ** 7
    assert rates.schedules_in_all(Rate(1, 100)) == 700 + needed
    needed = rates.schedules_needed_by_counts(Rate(1, 100))
    assert 0.995**needed <= rates.CHANCE < 0.995 ** (needed - 1)
