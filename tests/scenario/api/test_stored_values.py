"""A value comes back as it was written, however the system's client quotes it."""

import json

import pytest

from seatrial.scenario.stored_values import StoredValues

CLIENTS = {"plain": str, "without quotes": lambda stored: str(stored).strip('"'), "as JSON": json.dumps}


@pytest.mark.parametrize("client", CLIENTS)
def test_each_value_comes_back(client):
    values = StoredValues()
    for value in (5, "5", 5, "true", True, 'say "hi"', "a\nb", "é", {"a": ["b"]}, 1.5):
        returned = values.decode("k", CLIENTS[client](values.encode("k", value)))
        assert (type(returned), returned) == (type(value), value)


def test_a_wrong_answer_stays_wrong():
    values = StoredValues()
    values.encode("k", "5")
    assert [values.decode("k", answer) for answer in (None, "6", "5 5")] == [None, 6, "5 5"]
    assert values.decode("other", "5") == 5
