"""`seatrial check` on histories as people have them: any order of lines, any pairing, any encoding, whole or not."""

from __future__ import annotations

import bz2
import csv
import gzip
import io
import json
import lzma
import re
import zipfile
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pytest
import zstandard

from seatrial.checkers.base import Validity, Verdict
from seatrial.checkers.check_file import judge
from seatrial.checkers.formats import fast_jsonl
from seatrial.checkers.formats import loader as stored
from seatrial.checkers.formats.decoding import UnreadableHistory
from seatrial.checkers.formats.loader import load
from seatrial.checkers.registry import model as named

Line = dict[str, Any]


def event(time: int | None, client: Any, kind: str, f: str, value: Any = None, key: Any = "boat", **more: Any) -> Line:
    line = {"time_ns": time, "client": client, "type": kind, "f": f, "key": key, "value": value, **more}
    return {name: value for name, value in line.items() if value is not None}


def op(
    begun: int, ended: int, client: Any, f: str, value: Any = None, answer: Any = None, key: Any = "boat"
) -> list[Line]:
    """A request and its ok; `answer` is the value of a read."""
    return [
        event(begun, client, "invoke", f, value, key),
        event(ended, client, "ok", f, value if answer is None else answer, key),
    ]


def verdict_of(content: Iterable[Line] | bytes, folder: Path, model: str = "kv") -> Verdict:
    path = folder / "history"
    if not isinstance(content, bytes):
        content = "".join(json.dumps(line) + "\n" for line in content).encode()
    path.write_bytes(content)
    verdict = judge(load(path), model)
    assert judge(load(path, named(model).operations), model) == verdict, "without an object for each line"
    return verdict


# A pilot book: the depth was 3, then 5, and then somebody reads 3.
STALE = [*op(10, 20, 1, "write", 3), *op(30, 40, 1, "write", 5), *op(50, 60, 2, "read", answer=3)]
SOUND = [*op(10, 20, 1, "write", 3), *op(30, 40, 1, "write", 5), *op(50, 60, 2, "read", answer=5)]
TEXT = "".join(json.dumps(line) + "\n" for line in STALE)


@pytest.mark.parametrize(
    ("history", "validity"),
    [
        pytest.param(sorted(SOUND, key=lambda line: -line["client"]), "VALID", id="joined from one file a client"),
        pytest.param(sorted(STALE, key=lambda line: -line["client"]), "INVALID", id="joined, and stale"),
        pytest.param(SOUND[::-1], "VALID", id="newest first"),
        pytest.param(STALE[::-1], "INVALID", id="newest first, and stale"),
        pytest.param(
            [*op(10, 20, 1, "write", 3), *op(60, 70, 1, "write", 5), *op(30, 40, 2, "read", answer=3)],
            "VALID",
            id="both lines written when an operation ends",
        ),
        pytest.param([*op(10, 20, 1, "write", 3), *op(20, 30, 2, "read")], "VALID", id="equal times are concurrent"),
        pytest.param([*op(10, 20, 1, "write", 3), *op(20, 30, 1, "read")], "INVALID", id="but not of one client"),
        pytest.param([*op(10, 20, 1, "write", 3), *op(21, 30, 2, "read")], "INVALID", id="a nanosecond decides"),
        pytest.param(
            [*op(10, 10, 1, "write", 3)[::-1], *op(20, 20, 2, "read", answer=3)[::-1]],
            "VALID",
            id="of one time, an answer can stand before its request",
        ),
        pytest.param(
            [*op(10, 10, 1, "write", 3)[::-1], *op(20, 20, 2, "read")[::-1]], "INVALID", id="so it can, and stale"
        ),
        pytest.param([line | {"time_ns": line["time_ns"] / 7} for line in STALE], "INVALID", id="fractions of seconds"),
        pytest.param(
            [line | {"time_ns": f"2026-05-01T10:00:00,1234567{line['time_ns']}Z"} for line in STALE],
            "INVALID",
            id="dates with nanoseconds",
        ),
    ],
)
def test_time_decides_and_not_the_order_of_lines(history: list[Line], validity: str, tmp_path: Path) -> None:
    assert verdict_of(history, tmp_path).validity.name == validity


def test_without_times_the_index_decides_or_else_the_order_of_lines(tmp_path: Path) -> None:
    untimed = [{name: value for name, value in line.items() if name != "time_ns"} for line in STALE]
    assert verdict_of(untimed, tmp_path).validity is Validity.INVALID
    assert verdict_of([*untimed[:2], *untimed[4:], *untimed[2:4]], tmp_path).validity is Validity.VALID
    numbered = [line | {"index": 7 * index} for index, line in enumerate(untimed)]
    assert verdict_of([*numbered[:2], *numbered[4:], *numbered[2:4]], tmp_path).validity is Validity.INVALID
    with pytest.raises(UnreadableHistory, match="line 6: this record has no time although others have one"):
        verdict_of([*STALE[:5], untimed[5]], tmp_path)


def several(*answers: tuple[int, str, Any, str]) -> list[Line]:
    """Client 1 asks for two berths at once and writes one; `answers` are (time, f, value, key)."""
    return [
        *op(10, 20, 9, "write", "Ida", key="north"),
        event(30, 1, "invoke", "read", key="north"),
        event(31, 1, "invoke", "read", key="south"),
        event(32, 1, "invoke", "write", "Eva", key="south"),
        *(event(time, 1, "ok", f, value, key) for time, f, value, key in answers),
    ]


@pytest.mark.parametrize(
    ("answers", "validity"),
    [
        ([(40, "write", "Eva", "south"), (41, "read", "Ida", "north"), (42, "read", None, "south")], "VALID"),
        ([(40, "read", None, "south"), (41, "write", "Eva", "south"), (42, "read", "Ida", "north")], "VALID"),
        ([(40, "read", None, "north"), (41, "write", "Eva", "south"), (42, "read", None, "south")], "INVALID"),
    ],
)
def test_operations_of_one_client_at_once_are_told_apart(
    answers: list[tuple[int, str, Any, str]], validity: str, tmp_path: Path
) -> None:
    assert verdict_of(several(*answers), tmp_path).validity.name == validity


def equal_reads(first: Any, second: Any) -> list[Line]:
    """Client 1 reads twice at once while 3 becomes 5: the later request may be either answer's."""
    return [
        *op(10, 20, 9, "write", 3),
        event(30, 1, "invoke", "read"),
        *op(40, 50, 9, "write", 5),
        event(60, 1, "invoke", "read"),
        event(70, 1, "ok", "read", first),
        event(80, 1, "ok", "read", second),
    ]


def test_equal_requests_answered_differently_are_unknown_unless_no_pairing_explains_them(tmp_path: Path) -> None:
    verdict = verdict_of(equal_reads(3, 5), tmp_path)
    assert verdict.validity is Validity.UNKNOWN
    assert "line 7 is a completion (ok) of a read of client 1" in verdict.reason
    assert verdict_of(equal_reads(5, 5), tmp_path).validity is Validity.VALID, "alike, they need not be told apart"
    assert verdict_of(equal_reads(7, 5), tmp_path).validity is Validity.INVALID, "nobody wrote 7"


def test_an_answer_is_of_the_request_with_its_value_though_another_of_that_client_came_later(tmp_path: Path) -> None:
    both = [event(10, 1, "invoke", "write", 3), event(11, 1, "invoke", "write", 5), event(20, 1, "ok", "write", 3)]
    later = [*op(30, 40, 2, "read", answer=3), *op(50, 60, 2, "read", answer=5)]
    assert verdict_of([*both, *later], tmp_path).validity is Validity.VALID, "5 may be written at any time"
    assert verdict_of([*both, *op(30, 40, 2, "read", answer=None)], tmp_path).validity is Validity.INVALID


def test_true_is_not_one(tmp_path: Path) -> None:
    both = [event(1, 1, "invoke", "write", True), event(2, 1, "invoke", "write", 1), event(3, 1, "fail", "write", True)]
    assert verdict_of([*both, *op(4, 5, 2, "read", answer=1)], tmp_path).validity is Validity.VALID
    assert verdict_of([*both, *op(4, 5, 2, "read", answer=True)], tmp_path).validity is Validity.INVALID


def test_of_equal_requests_either_may_be_the_one_that_failed(tmp_path: Path) -> None:
    at_once = [event(1, 1, "invoke", "read", key="north"), *op(2, 3, 1, "read"), event(4, 1, "ok", "read", key="north")]
    asked = [event(10, 1, "invoke", "write", 5), *op(20, 30, 2, "read", answer=5), event(40, 1, "invoke", "write", 5)]
    tried = [*at_once, *asked]
    verdict = verdict_of([*tried, event(50, 1, "fail", "write", 5)], tmp_path)
    assert verdict.validity is Validity.UNKNOWN
    assert "line 9 is a completion (fail) of a write of client 1" in verdict.reason
    assert verdict_of([*tried, event(50, 1, "ok", "write", 5)], tmp_path).validity is Validity.VALID


def test_an_answer_may_say_what_the_server_said(tmp_path: Path) -> None:
    told = [line | {"value": "written"} if line["type"] == "ok" and line["f"] == "write" else line for line in STALE]
    assert verdict_of(told, tmp_path).validity is Validity.INVALID
    assert verdict_of([*told[:4], *SOUND[4:]], tmp_path).validity is Validity.VALID
    lost = [*SOUND[:2], event(30, 1, "invoke", "write", 4), *SOUND[3:]]
    assert (
        "line 4 is a completion (ok) of a write of client 1, but its value 5 differs from 4"
        in verdict_of(lost, tmp_path).reason
    )
    emptied = [event(1, 1, "invoke", "write"), event(2, 1, "ok", "write"), event(3, 1, "invoke", "cas", [None, 3])]
    answered = verdict_of([*emptied, event(4, 1, "ok", "cas", "swapped"), *op(5, 6, 2, "read", answer=3)], tmp_path)
    assert answered.validity is Validity.VALID, "a write of nothing has no value either"
    with pytest.raises(UnreadableHistory, match="line 1: the invocation of a write has no value"):
        verdict_of([{**line, "value": line["value"] if line["type"] == "ok" else None} for line in SOUND[:4]], tmp_path)


def test_a_client_that_gave_up_waiting_goes_on_with_its_next_operation(tmp_path: Path) -> None:
    given_up = event(5, 1, "invoke", "read")
    assert verdict_of([given_up, *SOUND], tmp_path).validity is Validity.VALID
    assert verdict_of([given_up, *STALE], tmp_path).validity is Validity.INVALID


def test_where_others_have_several_under_way_nobody_gave_up(tmp_path: Path) -> None:
    """The answer may be to the first request, which came before the second write."""
    asked = [event(25, 2, "invoke", "read"), event(55, 2, "invoke", "read"), event(60, 2, "ok", "read", 3)]
    history = [*STALE[:4], *asked]
    assert verdict_of(history, tmp_path).validity is Validity.INVALID
    both = [event(1, 3, "invoke", "read", key="x"), event(2, 3, "invoke", "read", key="y")]
    answers = [event(3, 3, "ok", "read", key="x"), event(4, 3, "ok", "read", key="y")]
    assert verdict_of([*history, *both, *answers], tmp_path).validity is not Validity.INVALID


@pytest.mark.parametrize(
    ("line", "said"),
    [
        (event(45, 8, "ok", "write", 7), "line 7 is a completion (ok) of a write of client 8, but no such operation"),
        (
            event(45, 8, "invoke", "get"),
            "line 7: the model kv has no operation 'get'; did you mean 'read'? Under this name it belongs to "
            "--model string-kv.",
        ),
        (event(45, 8, "invoke", "wirte", 1), "did you mean 'write'?"),
        (event(45, 8, "invoke", "txn", [["r", "boat"]]), "no operation 'txn', which belongs to --model list-append"),
        (event(45, 8, "invoke", "append", 1), "which belongs to --model log or log-sessions or groups"),
        (event(45, 8, "invoke", "cas", 1), "line 7: the value of a cas must be [expected, new], not 1"),
    ],
)
def test_what_cannot_be_understood_is_unknown_and_hides_no_violation_elsewhere(
    line: Line, said: str, tmp_path: Path
) -> None:
    for history in (SOUND, STALE):
        verdict = verdict_of([*history, line], tmp_path)
        assert verdict.validity is Validity.UNKNOWN
        assert said in verdict.reason
        elsewhere = [{**other, "key": "other", "client": other["client"] + 20} for other in history]
        verdict = verdict_of([*SOUND, line, *elsewhere], tmp_path)
        assert verdict.validity is (Validity.INVALID if history is STALE else Validity.UNKNOWN)
        assert said in verdict.reason


@pytest.mark.parametrize(
    ("model", "violation", "malformed"),
    [
        (
            "sessions",
            [*STALE[:4], *op(45, 46, 2, "read", answer=5), *STALE[4:]],
            [*op(1, 2, 8, "write", 7, key="other"), *op(3, 4, 8, "write", 7, key="other")],
        ),
        (
            "log",
            [*op(1, 2, 1, "append", 7, answer=[0, 7]), *op(3, 4, 1, "append", 8, answer=[0, 8])],
            op(1, 2, 8, "append", [7], key="other"),
        ),
        (
            "log-sessions",
            [*op(1, 2, 1, "append", 7, answer=[5, 7]), *op(3, 4, 1, "tail", answer=2)],
            op(1, 2, 8, "tail", answer="far", key="other"),
        ),
    ],
)
def test_no_model_lets_one_key_hide_another(
    model: str, violation: list[Line], malformed: list[Line], tmp_path: Path
) -> None:
    assert verdict_of(malformed, tmp_path, model).validity is Validity.UNKNOWN
    verdict = verdict_of([*malformed, *violation], tmp_path, model)
    assert verdict.validity is Validity.INVALID
    assert {anomaly.key for anomaly in verdict.anomalies} == {"boat"}
    assert verdict.reason


def test_reads_of_one_client_at_once_have_no_order(tmp_path: Path) -> None:
    together = [event(5, 2, "invoke", "read"), event(6, 2, "invoke", "read")]
    answers = [event(45, 2, "ok", "read", 5), event(46, 2, "ok", "read", 3)]
    assert verdict_of([*STALE[:4], *together, *answers], tmp_path, "sessions").validity is not Validity.INVALID


def test_one_history_can_hold_registers_and_logs(tmp_path: Path) -> None:
    log = [*op(1, 2, 5, "append", 7, answer=[0, 7], key="t/0"), *op(3, 4, 6, "poll", answer=[[0, 7]], key="t/0")]
    assert verdict_of([*SOUND, *log], tmp_path).validity is Validity.VALID
    assert verdict_of([*SOUND, *log], tmp_path, "log").validity is Validity.VALID
    assert (
        "no operation 'cas', which belongs to" in verdict_of([*op(1, 2, 1, "cas", [0, 1])], tmp_path, "register").reason
    )


def test_where_another_model_knows_the_operations_it_is_named(tmp_path: Path) -> None:
    verdict = verdict_of(op(10, 20, 1, "txn", [["r", "x", None]], [["r", "x", []]]), tmp_path)
    assert verdict.validity is Validity.UNKNOWN
    assert verdict.reason.endswith("; for txn, use --model list-append or rw-register or multi-register or long-fork")


def test_an_answer_of_a_wrong_shape_is_named(tmp_path: Path) -> None:
    for f, asked, answer in (("consume", None, [1]), ("append", 7, 7), ("drain", None, {"start": {}})):
        verdict = verdict_of(op(1, 2, 1, f, asked, answer), tmp_path, "groups")
        assert verdict.validity is Validity.UNKNOWN
        assert verdict.reason.startswith(f"line 2: the response to {f} must be ")


LOCK = [*op(10, 20, 1, "cas", [None, "Ida"]), event(30, 1, "invoke", "delete"), *op(40, 50, 2, "cas", [None, "Eva"])]


def test_a_lock_is_free_again_after_a_delete_that_may_have_been_done(tmp_path: Path) -> None:
    assert verdict_of(LOCK, tmp_path).validity is Validity.VALID
    refused = event(35, 1, "fail", "delete")
    assert verdict_of([*LOCK[:3], refused, *LOCK[3:]], tmp_path).validity is Validity.INVALID


def edn(history: Iterable[Line]) -> str:
    """As Clojure prints maps."""
    fields = [[f":{name} {json.dumps(value)}" for name, value in line.items()] for line in history]
    text = "".join(f"{{{', '.join(line)}}}\n" for line in fields)
    return re.sub('"(invoke|ok|write|read|cas)"', r":\1", text.replace("null", "nil"))


def table(history: Iterable[Line], delimiter: str) -> str:
    text = io.StringIO()
    writer = csv.DictWriter(text, list(STALE[0]), delimiter=delimiter, lineterminator="\n", quoting=csv.QUOTE_ALL)
    writer.writeheader()
    writer.writerows(history)
    return text.getvalue()


def zipped(text: str) -> bytes:
    file = io.BytesIO()
    with zipfile.ZipFile(file, "w") as archive:
        archive.writestr("store/", "")
        archive.writestr("store/history.jsonl", text)
    return file.getvalue()


@pytest.mark.parametrize(
    "saved",
    [
        pytest.param(TEXT.encode("utf-8-sig"), id="UTF-8 with a byte-order mark"),
        pytest.param(TEXT.encode("utf-16"), id="UTF-16"),
        pytest.param(TEXT.encode("utf-16-be"), id="UTF-16 without a mark"),
        pytest.param(TEXT.replace("\n", "\r\n").encode(), id="line ends of Windows"),
        pytest.param(TEXT.replace("\n", "\r").encode(), id="line ends of old Macs"),
        pytest.param(b"\n" + TEXT.replace("\n", "\n\n").encode(), id="blank lines"),
        pytest.param(json.dumps(STALE).encode(), id="an array"),
        pytest.param(json.dumps(STALE, indent=2).encode(), id="an array over many lines"),
        pytest.param(TEXT.replace("}\n", "},\n").encode(), id="commas at the ends of lines"),
        pytest.param(gzip.compress(TEXT.encode()), id="gzip"),
        pytest.param(gzip.compress(TEXT[:99].encode()) + gzip.compress(TEXT[99:].encode()), id="gzip, joined"),
        pytest.param(bz2.compress(TEXT.encode("utf-16")), id="bzip2 of UTF-16"),
        pytest.param(lzma.compress(TEXT.encode()), id="xz"),
        pytest.param(zstandard.compress(TEXT.encode()), id="zstd"),
        pytest.param(zipped(TEXT), id="zip"),
        pytest.param(edn(STALE).encode(), id="EDN"),
        pytest.param(f"; by hand\n[{edn(STALE)}]\n".encode(), id="EDN in a vector"),
        pytest.param(edn(STALE).replace("{", "#jepsen.history.Op{").encode(), id="EDN with tags"),
        pytest.param(edn(STALE).replace(":time_ns", "#_#{1 [2]} :op/time").encode(), id="EDN with what does not count"),
        pytest.param(table(STALE, ",").encode("utf-8-sig"), id="a table"),
        pytest.param(table(STALE, ";").replace("\n", "\r\n").encode(), id="a table with semicolons"),
        pytest.param(
            f"Depths\n\n{table(STALE, chr(9))}\t\t\n".replace("time_ns", "Time (ns)").encode("utf-16"),
            id="a table with tabs, a title and units",
        ),
        pytest.param(
            f"error,{table(STALE, ',')}".replace('\n"', '\n"over\ntwo lines","').encode(),
            id="a table with cells over two lines",
        ),
    ],
)
def test_a_file_is_read_however_it_was_saved(saved: bytes, tmp_path: Path) -> None:
    (anomaly,) = verdict_of(saved, tmp_path).anomalies
    assert anomaly.ops == (2, 3, 4, 5)


@pytest.mark.parametrize(
    "change",
    [
        pytest.param(
            lambda line: {_JEPSEN.get(name, name): value for name, value in line.items()}, id="Jepsen's names"
        ),
        pytest.param(lambda line: line | {"type": f":{line['type']}", "f": f":{line['f']}"}, id="keywords"),
        pytest.param(lambda line: line | {"type": line["type"].upper()}, id="capitals"),
        pytest.param(lambda line: line | {"key": ["t", 1]}, id="keys that are lists"),
        pytest.param(lambda line: line | {"key": 17}, id="keys that are numbers"),
        pytest.param(lambda line: line | {"index": line["time_ns"]}, id="gaps in index"),
        pytest.param(lambda line: line | {"client": f"client-{line['client']}"}, id="clients with names"),
        pytest.param(
            lambda line: line | {"client": {"host": 1, "thread": line["client"]}}, id="clients of several parts"
        ),
        pytest.param(lambda line: line | {"time_ns": str(line["time_ns"]), "index": "5"}, id="numbers as text"),
        pytest.param(
            lambda line: {"timestamp" if name == "time_ns" else name: value for name, value in line.items()},
            id="timestamp",
        ),
        pytest.param(lambda line: line | {"client": line["client"] / 1, "time_ns": line["time_ns"] / 1}, id="floats"),
    ],
)
def test_a_record_is_understood_however_it_was_written(change: Any, tmp_path: Path) -> None:
    faults = {"process": "nemesis", "time": 35, "type": "info", "f": "kill"}
    assert verdict_of([*map(change, SOUND)], tmp_path).validity is Validity.VALID
    assert verdict_of([*map(change, STALE), faults], tmp_path).validity is Validity.INVALID


@pytest.mark.parametrize("word", ["", "nil"])
def test_a_word_for_nothing_is_no_value_unless_somebody_wrote_it(word: str, tmp_path: Path) -> None:
    early = op(1, 2, 2, "read", answer=word)
    assert verdict_of([*early, *op(3, 4, 1, "write", "Ida")], tmp_path).validity is Validity.VALID
    assert verdict_of([*op(-3, -2, 1, "write", "Ida"), *early], tmp_path).validity is Validity.INVALID
    assert verdict_of([*early, *op(3, 4, 1, "write", word)], tmp_path).validity is Validity.INVALID


def test_fields_that_may_be_keys_or_times_are_told_where_there_are_none(tmp_path: Path) -> None:
    path = tmp_path / "history.jsonl"
    same_time = ["all events have the same time, so the events were ordered by line"]
    for known, warnings in (
        ({"key": 1, "time": 1}, same_time),
        ({}, ["no record has a key or time; ignored fields: berth"]),
    ):
        lines = [{"type": kind, "f": "read", "value": 1, "client": 1, "berth": 7, **known} for kind in ("invoke", "ok")]
        path.write_text("".join(json.dumps(line) + "\n" for line in lines))
        assert load(path).warnings == warnings
        path.write_text(json.dumps(lines))
        assert load(path).warnings == warnings


def test_a_record_that_stands_there_twice_counts_once(tmp_path: Path) -> None:
    swapped = [*op(10, 20, 1, "write", 3), *op(30, 40, 1, "cas", [3, 5])]
    numbered = [line | {"index": index} for index, line in enumerate(swapped)]
    for once in (swapped, numbered):
        for twice in (once + once, once + once[3:], [line for line in once for _ in range(2)]):
            assert verdict_of(twice, tmp_path).validity is Validity.VALID
            assert "duplicated" in load(tmp_path / "history").warnings[-1]
    coarse = [line | {"time_ns": 1} for line in [*swapped, *swapped]]
    assert verdict_of([*coarse, *op(2, 3, 2, "read", answer=5)], tmp_path).validity is Validity.VALID
    assert load(tmp_path / "history").warnings == [], "these may be four operations within one tick"


def test_a_lock_has_one_holder(tmp_path: Path) -> None:
    first, second = op(1, 2, 1, "acquire"), op(5, 6, 2, "acquire")
    assert verdict_of([*first, *op(3, 4, 1, "release"), *second], tmp_path).validity is Validity.VALID
    assert verdict_of([*first, *second], tmp_path).validity is Validity.INVALID
    assert verdict_of([*op(1, 2, 1, "unlock")], tmp_path).validity is Validity.INVALID, "nobody held it"


@pytest.mark.parametrize(("old", "new"), [("from", "to"), ("old", "new"), ("expected", "new")])
def test_the_values_of_a_swap_may_have_names(old: str, new: str, tmp_path: Path) -> None:
    for value, validity in ((5, "VALID"), (3, "INVALID")):
        swapped = [*op(1, 2, 1, "write", 3), *op(3, 4, 1, "cas", {old: 3, new: 5}), *op(5, 6, 2, "read", answer=value)]
        assert verdict_of(swapped, tmp_path).validity.name == validity


def test_keys_are_taken_from_jepsens_pairs(tmp_path: Path) -> None:
    """Its `independent` workloads write [key, value]; the other key's value says nothing of this one."""
    pairs = [*op(1, 2, 1, "write", ["x", 3]), *op(3, 4, 1, "write", ["y", 5])]
    for value, validity in ((3, "VALID"), (None, "INVALID")):
        history = [*pairs, *op(5, 6, 1, "cas", ["z", [None, 1]]), *op(7, 8, 2, "read", ["x", None], ["x", value])]
        bare = [{name: value for name, value in line.items() if name != "key"} for line in history]
        assert verdict_of(bare, tmp_path).validity.name == validity
        assert verdict_of(edn(bare).encode(), tmp_path).validity.name == validity


_JEPSEN = {"client": "process", "time_ns": "time"}


def test_numbers_are_equal_however_they_are_written(tmp_path: Path) -> None:
    written = op(1, 2, 1, "write", 3)
    assert verdict_of([*written, *op(3, 4, 2, "read", answer=3.0)], tmp_path).validity is Validity.VALID
    answered = op(3, 4, 2, "read", answer="3")  # as by a store that knows text alone
    assert verdict_of([*written, *answered], tmp_path).validity is Validity.VALID
    assert verdict_of([*written, *op(5, 6, 2, "read"), *answered], tmp_path).validity is Validity.INVALID
    for text_too in (op(1, 2, 3, "write", "three", key="other"), op(1, 2, 3, "cas", [None, "3"], key="other")):
        assert verdict_of([*written, *text_too, *answered], tmp_path).validity is Validity.INVALID


@pytest.mark.parametrize("cut", [10, 40, len(TEXT.splitlines()[-1])])
@pytest.mark.parametrize("end", ["", "\n", "\0\0\0\0"])
def test_a_killed_runs_history_is_judged_to_its_last_whole_line(cut: int, end: str, tmp_path: Path) -> None:
    path = tmp_path / "history.jsonl"
    path.write_text(TEXT + TEXT.splitlines()[0][:-cut] + end)
    stored = load(path)
    assert judge(stored, "kv").validity is Validity.INVALID
    assert bool(stored.cut_off) == (cut < len(TEXT.splitlines()[0]) or "\0" in end)


def test_a_compressed_file_that_breaks_off_is_judged_as_far_as_it_goes(tmp_path: Path) -> None:
    path = tmp_path / "history.gz"
    whole = gzip.compress("".join(json.dumps(line) + "\n" for line in STALE * 9).encode(), compresslevel=0)
    path.write_bytes(whole[: len(TEXT) + 40])
    stored = load(path)
    assert judge(stored, "kv").validity is Validity.INVALID
    assert stored.cut_off == "the compressed file is truncated"


@pytest.mark.parametrize(
    ("damage", "said"),
    [
        (lambda lines: [*lines[:2], lines[2][:30], *lines[3:]], "line 3: damaged"),
        (lambda lines: [*lines[:2], lines[2][:-20], lines[3]], "line 3: damaged"),
        (lambda lines: ["// exported", *lines], "line 1: the file is not JSON"),
        (lambda lines: [*lines[:-1], lines[-1].replace("}", ",}")], "line 6: damaged"),
        (lambda lines: [*lines, "Killed"], "line 7: damaged"),
        (lambda lines: [*lines[:3], lines[3].replace("ok", "okay"), *lines[4:]], "line 4: not an operation record"),
        (lambda lines: [*lines[:3], '{"type": "ok", "f": "read", "time_ns": 1}'], "line 4 has no client"),
        (lambda lines: [lines[0].replace("10", '"noon"')], "line 1: 'noon' is not a time"),
        (lambda lines: ["type;f;client;time", "invoke;read;1;1,77E+18"], "line 2: the time 1,77E.18 is rounded"),
        (lambda lines: ["type;f;client;time", "invoke;read;1;1.76723E+18"], "line 2: the time 1.76723e.18 is rounded"),
        (
            lambda lines: [*lines[:2], lines[2].replace("boat", "b\N{LATIN SMALL LETTER O WITH DIAERESIS}t")],
            "not UTF-8",
        ),
        (lambda lines: ["PK\x03\x04"], "zip archive"),
        (lambda lines: ["depths of the harbour"], "line 1: the file is not JSON, EDN, a Jepsen log, or a table"),
        (lambda lines: [*edn(STALE).splitlines()[:3], "{:type :ok, :f )", *edn(STALE).splitlines()], "line 4: damaged"),
        (lambda lines: [*edn(STALE).splitlines()[:3], "{:type :ok, :f", *edn(STALE).splitlines()], "line 4: damaged"),
        (
            lambda lines: ['{"op": "write", "from": 1, "to": 2}'],
            "line 1: .* has no type .its fields: op, from, to.. An operation has two",
        ),
    ],
)
def test_a_damaged_file_is_refused_with_the_line(damage: Any, said: str, tmp_path: Path) -> None:
    with pytest.raises(UnreadableHistory, match=said):
        verdict_of("\n".join(damage(TEXT.splitlines())).encode("latin-1"), tmp_path)


@pytest.mark.parametrize("stale", [False, True])
def test_a_long_file_is_judged_without_an_object_for_each_line(
    stale: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Events of one time are kept together, also where a block of the file would end between them."""
    monkeypatch.setattr(fast_jsonl, "BLOCK_BYTES", 200)
    lines = [
        line
        for number in range(1, 200)
        for line in (
            event(10 * number, 1, "invoke", "write", number, f"boat {number % 7}"),
            event(10 * number, 2, "invoke", "read", key="pier"),
            event(10 * number + 1, 2, "ok", "read", key="pier"),
            event(10 * number + 1, 1, "ok", "write", number, f"boat {number % 7}"),
        )
    ]
    lines += op(5000, 5001, 3, "read", answer=99 if stale else 197, key="boat 1")
    verdict_of(lines, tmp_path)
    stored = load(tmp_path / "history", named("kv").operations)
    assert isinstance(stored.ops, fast_jsonl.PlainOps)
    verdict = judge(stored, "kv")
    assert verdict.validity is (Validity.INVALID if stale else Validity.VALID)
    assert [anomaly.detail["lines"][-2:] for anomaly in verdict.anomalies] == [[797, 798]] * stale


@pytest.mark.parametrize("model", ["kv", "log"])
def test_both_ways_to_read_a_file_lead_to_one_verdict(model: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """On the smallest history of each anomaly, and on its sound twin."""
    monkeypatch.setattr(stored, "LOG_BYTES_MIN", 0)
    compared = 0
    for path in sorted((Path(__file__).parent / "testdata").glob("*.jsonl")):
        if {json.loads(line).get("f") for line in path.read_text().splitlines()} <= named(model).operations:
            quickly = load(path, named(model).operations)
            assert isinstance(quickly.ops, fast_jsonl.PlainOps)
            assert judge(quickly, model) == judge(load(path), model), path.name
            compared += 1
    assert compared >= 20


@pytest.mark.parametrize(
    ("value", "acknowledged", "read"),
    [
        (1 << 64, [0, 1 << 64], [[0, 1 << 64]]),
        (7, [1 << 64, 7], [[1 << 64, 7]]),
        (7, [0, 7], [[0, 1 << 64]]),
        (7, [[0, 0], 7], [[0, 7]]),
        (7, [0, 7], ["", [0, 7]]),
        ([], [], []),
    ],
)
def test_what_does_not_fit_into_columns_is_judged_as_in_a_short_log(
    value: Any, acknowledged: Any, read: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stored, "LOG_BYTES_MIN", 0)
    lines = [event(1, 1, "invoke", "append", value, "t/0"), event(2, 1, "ok", "append", acknowledged, "t/0")]
    path = tmp_path / "history"
    path.write_text("\n".join(map(json.dumps, [*lines, *op(3, 4, 2, "poll", answer=read, key="t/0")])))
    quickly = load(path, named("log").operations)
    assert isinstance(quickly.ops, fast_jsonl.PlainOps)
    assert judge(quickly, "log") == judge(load(path), "log")
