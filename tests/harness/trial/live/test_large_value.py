"""A large value counts as read back only if it is whole."""

import pytest

from seatrial.harness.faults.plan import LARGE_VALUE_BYTES
from seatrial.harness.trial.live.large_value import measured
from seatrial.harness.workloads.base import Completion
from seatrial.history import OpType

WHOLE = "42".ljust(LARGE_VALUE_BYTES)


def read(value):
    completion = measured(Completion(type=OpType.OK, value=value))
    return completion.type, completion.value


@pytest.mark.parametrize("form", ["{}", "{}\n", '"{}"'])
def test_a_whole_value_is_its_number(form):
    assert read(form.format(WHOLE)) == (OpType.OK, 42)


@pytest.mark.parametrize(
    "damaged", [WHOLE[:65_536], WHOLE[:-1], WHOLE + " ", WHOLE[:-1] + "\0", ""], ids=lambda value: len(value)
)
def test_a_damaged_value_is_a_failed_read_that_describes_it(damaged):
    kind, value = read(damaged)
    assert kind is OpType.FAIL and f"({len(damaged):,} of 2,097,152 bytes)" in value


@pytest.mark.parametrize("number", [42, "42", 42.0, "42 "])
def test_a_bare_number_shows_nothing(number):
    assert read(number) == (OpType.FAIL, None)
