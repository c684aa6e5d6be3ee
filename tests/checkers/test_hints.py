"""An anomaly names the further field, or the spellings of a key, on which it rests."""

import json
import unicodedata

import pytest

from seatrial.checkers.check_file import judge
from seatrial.checkers.formats.loader import load
from seatrial.checkers.registry import model

COMPOSED, DECOMPOSED = (unicodedata.normalize(form, "café") for form in ("NFC", "NFD"))


def checked(directory, records, name="kv"):
    (path := directory / "history.jsonl").write_text("".join(json.dumps(record) + "\n" for record in records))
    stored = load(path, model(name).operations)
    return stored, [anomaly.message for anomaly in judge(stored, name).anomalies]


def events(*operations):
    for number, (f, key, value, further) in enumerate(operations):
        common = {"f": f, "key": key, "client": 0}
        yield {**common, "type": "invoke", "value": None if f == "read" else value, "time_ns": 2 * number}
        yield {**common, "type": "ok", "value": value, "time_ns": 2 * number + 1, **further}


def intervals(*operations):
    for number, (f, key, value, further) in enumerate(operations):
        yield {
            "op": f,
            "key": key,
            "value": value,
            "client": 0,
            "call": 2 * number,
            "return": 2 * number + 1,
            **further,
        }


@pytest.mark.parametrize("shape", [events, intervals])
@pytest.mark.parametrize("further", [{"applied": False}, {"Cas_OK": "no"}, {"result": {"swapped": False}}])
@pytest.mark.parametrize("seen", [1, 2])
def test_the_field_that_denies_a_swap_is_named(tmp_path, shape, further, seen):
    history = shape(("write", "x", 1, {}), ("cas", "x", [1, 2], further), ("read", "x", seen, {}))
    _, (message,) = checked(tmp_path, history)
    (name,) = further.get("result", further)
    assert f"the field {name!r} was taken to say that the cas did not swap" in message


def test_the_field_that_holds_a_value_is_named(tmp_path):
    _, (message,) = checked(tmp_path, events(("write", "x", 1, {}), ("read", "x", None, {"data": 7})))
    assert "in line 4, the field 'data' was taken to hold" in message


def test_the_field_that_hides_a_value_is_named(tmp_path):
    _, (message,) = checked(tmp_path, intervals(("write", "x", 1, {}), ("read", "x", 1, {"found": False})))
    assert "in line 2, the field 'found' was taken to say that the read found nothing" in message


def test_a_field_that_has_no_part_in_the_anomaly_is_not_named(tmp_path):
    history = events(("write", "x", 1, {}), ("cas", "x", [5, 6], {"applied": False}), ("read", "x", 9, {}))
    _, (message,) = checked(tmp_path, history)
    assert "field" not in message


@pytest.mark.parametrize("shape", [events, intervals])
@pytest.mark.parametrize("position", range(4))
def test_a_refused_cas_is_named_only_if_the_read_could_have_seen_it(tmp_path, shape, position):
    operations = [("write", "x", 2, {}), ("write", "x", 3, {}), ("read", "x", 2, {})]
    operations.insert(position, ("cas", "x", [7, 2], {"applied": False}))
    _, (message,) = checked(tmp_path, shape(*operations))
    assert ("'applied'" in message) == (position == 2)


@pytest.mark.parametrize("shape", [events, intervals])
def test_keys_that_only_look_the_same_are_explained(tmp_path, shape):
    history = shape(("write", COMPOSED, 1, {}), ("read", DECOMPOSED, 1, {}), ("read", "other", 1, {}))
    stored, messages = checked(tmp_path, history)
    hint = r"the keys 'caf\xe9' and 'cafe\u0301' differ only in their Unicode normalization"
    assert sorted(hint in message for message in messages) == [False, True]
    assert hint in stored.warnings[-1]


def test_long_keys_are_shown_where_they_differ(tmp_path):
    stored, _ = checked(tmp_path, events(("write", "x" * 99 + COMPOSED, 1, {}), ("read", "x" * 99 + DECOMPOSED, 1, {})))
    assert r"xcaf\xe9' and …'x" in stored.warnings[-1] and r"xcafe\u0301'" in stored.warnings[-1]


def test_so_are_those_of_transactions(tmp_path):
    history = events(("txn", None, [["append", COMPOSED, 1]], {}), ("txn", None, [["r", DECOMPOSED, [1]]], {}))
    _, messages = checked(tmp_path, history, "list-append")
    assert "Unicode normalization" in messages[0]
