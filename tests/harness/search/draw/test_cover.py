"""A few trials cover the pairs of settings, in proportion to their weights."""

from collections import Counter
from itertools import combinations, islice, product

import pytest

from seatrial.env import Rng
from seatrial.harness.search.draw.cover import covering

SEEDS = range(10)


@pytest.mark.parametrize("seed", SEEDS)
def test_two_dozen_trials_cover_every_pair_of_five_settings(seed):
    factors = [dict.fromkeys(range(count), 1) for count in (3, 3, 3, 2, 2)]
    trials = list(islice(covering(factors, Rng(seed)), 24))
    for first, second in combinations(range(len(factors)), 2):
        assert {(one[first], one[second]) for one in trials} == set(product(factors[first], factors[second]))


@pytest.mark.parametrize("seed", SEEDS)
def test_the_usual_value_comes_first_and_each_keeps_its_share(seed):
    sizes = {1: 1, 3: 6, 5: 1}
    trials = [one[0] for one in islice(covering([sizes, {"a": 1, "b": 1}, {"c": 2, "d": 1}], Rng(seed)), 24)]
    assert trials[0] == 3
    assert all(abs(count - 3 * sizes[size]) <= 1 for size, count in Counter(trials).items())


def test_each_value_occurs_before_any_occurs_again():
    trials = list(islice(covering([{"usual": 100, "rare": 1}, {1: 1, 3: 60, 5: 2}], Rng(0)), 4))
    assert trials == [["usual", 3], ["rare", 5], ["usual", 1], ["usual", 3]]
