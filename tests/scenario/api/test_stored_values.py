"""A value comes back as it was written, however the system's client frames it, but damage is not hidden."""

import json

import pytest

from seatrial.scenario.stored_values import StoredValues, TextValues

CLIENTS = {"plain": str, "with a newline": "{}\n".format, "as JSON": json.dumps}
TEXTS = ("5", "007", "", " a ", "a\n", "a", '"a"', '{"name": "Ann"}', "C:\\new", "é")


@pytest.mark.parametrize("client", [*CLIENTS, "parsing"])
def test_each_json_value_comes_back(client):
    values, read = StoredValues(), CLIENTS.get(client, lambda stored: json.loads(str(stored)))
    for value in (5, "5", 5, "true", True, 'say "hi"', "a\nb", "é", {"a": ["b"]}, 1.5):
        returned = values.decode("k", read(values.encode("k", value)))
        assert (type(returned), returned) == (type(value), value)


@pytest.mark.parametrize("client", CLIENTS)
def test_each_text_comes_back(client):
    values = TextValues()
    assert tuple(values.decode("k", CLIENTS[client](values.encode("k", text))) for text in TEXTS) == TEXTS


@pytest.mark.parametrize(
    ("written", "answer"), [("007", 7), (" a", "a"), ("a\n", "a"), ('"a"', "a"), ("C:\\new", "C:new"), ("a", "")]
)
def test_damage_is_not_hidden(written, answer):
    values = TextValues()
    values.encode("k", written)
    assert values.decode("k", answer) == str(answer)


@pytest.mark.parametrize("answer", ["a\n", '"a"'])
def test_a_field_of_a_response_has_no_frame(answer):
    values = TextValues()
    values.is_exact = True
    values.encode("k", "a")
    assert values.decode("k", answer) == answer


def test_an_empty_answer_is_a_missing_key_unless_the_empty_text_was_written_last():
    values = TextValues()
    values.empty_may_be_missing = True
    assert values.decode("k", "") is None
    for value in ("", None):
        values.encode("k", value)
        assert values.decode("k", "") == value


def test_a_wrong_answer_stays_wrong():
    values = StoredValues()
    values.encode("k", "5")
    assert [values.decode("k", answer) for answer in (None, "6", "5 5")] == [None, 6, "5 5"]
    assert values.decode("other", "5") == 5
