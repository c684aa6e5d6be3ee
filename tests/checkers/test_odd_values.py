"""Whatever stands in the place of a value or a node, no checker fails: it judges, or names the line."""

import json

import pytest

from seatrial.checkers.check_file import judge
from seatrial.checkers.formats.decoding import UnreadableHistory
from seatrial.checkers.formats.loader import load
from seatrial.checkers.registry import model

ODD = [None, 1 << 64, "a", [], [[1]], {"a": 1}]
RECORD = {"key": "a", "value": 1}
SOUND = {
    "kv": [("write", 1, 1), ("cas", [1, 2], [1, 2]), ("read", None, 2)],
    "log": [("append", 1, [0, 1]), ("poll", None, [[0, 1]]), ("final-read", None, [[0, 1]])],
    "list-append": [("txn", [["append", 1, 2], ["r", 1, None]], [["append", 1, 2], ["r", 1, [2]]])],
    "groups": [
        ("append", 1, [0, 1]),
        ("consume", None, {"0": [[0, 1]]}),
        ("offset-commit", None, {"0": 1}),
        ("drain", None, {"start": {"0": 1}, "records": {"0": []}}),
    ],
    "transactions": [
        ("append", 1, [0, 1]),
        ("transform", {"name": "t", "commits": True}, {"name": "t", "commits": True, "inputs": [1]}),
        ("poll", None, [[0, "1:t"]]),
        ("finish", None, {"0": [[0, "1:t"]], "1": [[0, "1:t"]]}),
    ],
    "compacted": [
        ("put", RECORD, [0, RECORD]),
        ("put", {"key": "a", "value": 2}, [1, {"key": "a", "value": 2}]),
        ("final-scan", None, [[1, "a", 2]]),
    ],
}


def changed(value):
    """With something odd in the place of it, or of one of its parts."""
    yield from ODD
    if isinstance(value, list):
        for place, part in enumerate(value):
            yield from ([*value[:place], other, *value[place + 1 :]] for other in changed(part))
    elif isinstance(value, dict):
        for name, part in value.items():
            yield {key: kept for key, kept in value.items() if key != name}
            yield from ({**value, name: other} for other in changed(part))


@pytest.mark.full
@pytest.mark.parametrize("name", SOUND)
def test_no_checker_fails(name, tmp_path):
    def verdict(events):
        path = tmp_path / "history.jsonl"
        path.write_text("\n".join(map(json.dumps, events)))
        return judge(load(path, model(name).operations), name)

    events = [
        {"client": 0, "type": kind, "f": f, "key": "t/0", "value": value, "node": 1}
        for f, asked, answer in SOUND[name]
        for kind, value in (("invoke", asked), ("ok", answer))
    ]
    assert verdict(events).validity.name == "VALID"
    for place, event in enumerate(events):
        for odd in [{"node": [1]}, *({"value": value} for value in changed(event["value"]))]:
            try:
                reason = verdict([*events[:place], event | odd, *events[place + 1 :]]).reason
            except UnreadableHistory as error:
                reason = str(error)
            assert "Traceback" not in reason, event | odd
