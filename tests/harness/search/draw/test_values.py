from collections import Counter
from itertools import islice

import pytest

from seatrial.env import Rng
from seatrial.harness.search.draw.values import values_in_turn


@pytest.mark.parametrize("seed", range(5))
def test_each_value_occurs_once_by_its_weight_and_then_keeps_its_share(seed):
    weights = {1: 1, 3: 6, 5: 3}
    values = list(islice(values_in_turn(weights, Rng(seed)), 1000))
    assert values[:3] == [3, 5, 1]
    assert all(abs(count - 100 * weights[value]) < 50 for value, count in Counter(values).items())


def test_the_seed_orders_the_values_of_equal_weight():
    assert {next(values_in_turn({"a": 1, "b": 1}, Rng(seed))) for seed in range(10)} == {"a", "b"}
