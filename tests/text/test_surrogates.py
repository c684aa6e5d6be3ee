"""Text that is not valid Unicode survives each file that holds a user's text."""

import json
import tomllib

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from seatrial.harness.cluster.errors import NodeExited
from seatrial.harness.output.report.html import render
from seatrial.harness.output.report.loading import RecordReader
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.output.view.http import JsonResponse
from seatrial.harness.trial.judge.run_record import load_crashes
from seatrial.harness.trial.live.crash_watch import store_crashes
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.workloads import program
from seatrial.history import Op, OpType, to_json
from seatrial.text.surrogates import decode_json, encode_json, with_encodable_texts

HALF = "Party \ud83c"
TEXTS = st.lists(st.sampled_from(["\ud83c ", "\udcff", "\\", "ud83c", '"', "🎉", "\n"]), max_size=5).map("".join)


class Note(msgspec.Struct):
    texts: dict[int, tuple[str, ...]]
    fields: dict[str, bytes]


@pytest.mark.slow
@given(TEXTS)
def test_json_keeps_any_text_and_toml_shows_it(text):
    note = Note({1: (text,)}, {text: b"\xff"})
    assert decode_json(encode_json(note).decode(), Note) == note
    shown = with_encodable_texts({text: [text]})
    assert tomllib.loads(msgspec.toml.encode(shown).decode()) == shown


@pytest.mark.parametrize("data", [b'["\\ud83c"', b'["\xff"]', b'["\\ud83c", "\xff"]', b'["\\ud83c", 1]'])
def test_malformed_json_is_still_rejected(data):
    with pytest.raises(msgspec.DecodeError):
        decode_json(data, list[str])


@pytest.mark.slow
def test_a_run_with_half_an_emoji_has_records_and_a_report(tmp_path):
    run = RunDirectory(tmp_path)
    types = enumerate([OpType.INVOKE, OpType.OK])
    ops = [Op(index=n, time_ns=n, client=0, type=kind, f="read", key=HALF, value=HALF) for n, kind in types]
    run.history.write_text("".join(f"{to_json(op)}\n" for op in ops))
    checker = {"checker": "mine", "validity": "INVALID", "anomalies": [{"name": "odd", "message": HALF}]}
    run.verdict.write_text(json.dumps({"validity": "INVALID", "checkers": [checker]}))
    store_crashes(run, [NodeExited("node 1", 1, HALF)])
    assert load_crashes(run)[0].log_tail == HALF
    assert RecordReader(run.history, Op).more() == ops
    assert r"Party \ud83c" in render(run).read_text()


def test_messages_and_responses_carry_half_an_emoji():
    body = {"type": "error", "text": HALF}
    assert program.decode(program.encode("n1", "c1", body))["body"] == body
    assert json.loads(JsonResponse(body).body) == body


def test_a_setting_that_toml_cannot_hold_is_named(tmp_path):
    with pytest.raises(BadTrial, match='not valid UTF-8: system = "caf'):
        Trial(system="caf\udce9.toml", seed=1).save(tmp_path / "trial.toml")
