"""`seatrial check` passes a history only if it checked all of it, and blames only what the history proves."""

from __future__ import annotations

import bz2
import gzip
import json
import lzma
from pathlib import Path

import pytest
import zstandard

from seatrial.checkers import interleaving
from seatrial.checkers.base import Validity
from seatrial.checkers.check_file import judge
from seatrial.checkers.formats.decoding import UnreadableHistory
from seatrial.checkers.formats.loader import load
from seatrial.cli.parser import run_arguments
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.run_record import Observations

FINAL = {"final?": True}
TORN = '{"type": "inv'


@pytest.fixture
def check(tmp_path, capsys):
    def checked(text, options="", path=tmp_path / "history"):
        if text is not None:
            path.write_text(text)
        run_arguments(["check", str(path), "--json", *options.split()])
        return json.loads(capsys.readouterr().out)

    return checked


def events(*operations):
    """Return the events of sequential operations, each `(client, f, value)` and perhaps a dict of further fields."""
    found = []
    for client, f, value, *more in operations:
        for kind in ("invoke", "ok"):
            shown = None if kind == "invoke" and f in ("read", "drain") else value
            found.append({"type": kind, "f": f, "client": client, "value": shown, **dict(*more)})
    return found


def timed(records, name="time"):
    return [{**record, name: 100 + number} for number, record in enumerate(records)]


def lines(records):
    return "".join(json.dumps(record) + "\n" for record in records)


def table(records):
    rows = [("type", "f", "client", "value"), *(["" if one is None else one for one in r.values()] for r in records)]
    return "".join(",".join(map(str, row)) + "\n" for row in rows)


def log(records):
    return "".join(f"{r['client']} :{r['type']} :{r['f']} {r['value'] or 'nil'}\n" for r in records)


def edn(records):
    maps = (" ".join(f":{name} {json.dumps(value)}" for name, value in record.items()) for record in records)
    return "[" + "\n".join(f"{{{one}}}" for one in maps) + "]"


SOUND = events((0, "write", 123), (0, "write", 456), (1, "read", 456), (0, "write", 789), (1, "read", 789))
STALE = events((0, "write", 123), (0, "write", 456), (1, "read", 123), (0, "write", 789), (1, "read", 789))


def validity_of(content: bytes, path: Path) -> Validity:
    path.write_bytes(content)
    try:
        return judge(load(path), "kv").validity
    except UnreadableHistory:
        return Validity.UNKNOWN


@pytest.mark.parametrize("shape", [lines, table, log, edn, json.dumps])
def test_no_part_of_a_compressed_history_is_valid_or_wrongly_invalid(tmp_path, shape):
    sound, stale = (gzip.compress(shape(one).encode(), compresslevel=0) for one in (SOUND, STALE))
    path = tmp_path / "history"
    assert validity_of(sound, path) is Validity.VALID
    assert {validity_of(sound[:size], path) for size in range(len(sound))} == {Validity.UNKNOWN}
    assert {validity_of(stale[:-size], path) for size in range(1, 40)} == {Validity.INVALID}


@pytest.mark.parametrize("compress", [bz2.compress, lzma.compress, zstandard.compress])
def test_a_cut_is_seen_in_every_compression(tmp_path, compress):
    for history, whole, cut in ((SOUND, "VALID", "UNKNOWN"), (STALE, "INVALID", "INVALID")):
        packed = compress(lines(history[:6]).encode()) + compress(lines(history[6:]).encode())
        assert validity_of(packed, tmp_path / "history").name == whole
        assert validity_of(packed[:-20], tmp_path / "history").name == cut


@pytest.mark.parametrize(
    "cut",
    [
        lambda history: lines(history) + TORN,
        lambda history: lines(history) + "\0" * 9,
        lambda history: json.dumps(history, indent=1)[:-1],
        lambda history: edn(history)[:-1],
        lambda history: table(history) + "invoke,wri",
        lambda history: table(history) + 'invoke,write,1,"a',
        lambda history: log(history) + "INFO  jepsen.ut",
    ],
)
def test_a_cut_is_seen_in_plain_text(check, cut):
    assert "the history is cut off" in check(cut(SOUND))["reason"]
    assert check(cut(STALE))["validity"] == "INVALID"


def intervals(*operations):
    return [dict(zip(("op", "value", "call", "return"), one, strict=True)) for one in operations]


# The options, and a sound history whose last `missing` records explain the others.
EXPLAINED = {
    "another client's file": ("", timed(events((0, "read", 7))) + timed(events((1, "write", 7))), 2),
    "a write that returns late": ("", intervals(("get", 7, 2, 3), ("put", 7, 1, 4)), 1),
    "a repeated value": (
        "",
        intervals(("put", 1, 1, 2), ("put", 1, 3, 4), ("put", 2, 5, 6), ("get", 1, 8, 9), ("put", 1, 7, 10)),
        1,
    ),
    "an open write": ("", [events((1, "write", 7))[0], *events((0, "read", 7)), events((1, "write", 7))[1]], 1),
    "a counter": ("--model counter", intervals(("read", 7, 2, 3), ("add", 7, 1, 4)), 1),
    "a list": ("--model list-append", events((0, "txn", [["r", 1, [7]]]), (1, "txn", [["append", 1, 7]]))[1::2], 1),
    "a set": ("--model set-full", events((0, "add", 1), (0, "add", 2), (1, "read", [1]), (1, "read", [1, 2])), 2),
    "an eventual counter": ("--model eventual-counter", events((0, "add", 1), (1, "read", 0), (1, "read", 1)), 2),
    "a queue": ("--model total-queue", events((0, "enqueue", 1), (1, "drain", []), (2, "drain", [1])), 2),
    "a lagging replica": (
        "--model list-append --consistency serializable --durability",
        events((0, "txn", [["append", 1, 7]]), (1, "txn", [["r", 1, []]], FINAL), (2, "txn", [["r", 1, [7]]], FINAL)),
        2,
    ),
}


@pytest.mark.parametrize("name", EXPLAINED)
def test_missing_records_may_explain_an_anomaly(check, name):
    options, history, missing = EXPLAINED[name]
    assert check(lines(history), options)["validity"] == "VALID"
    assert check(lines(history[:-missing]) + TORN, options)["validity"] == "UNKNOWN"


@pytest.mark.parametrize(
    ("options", "history"),
    [
        ("", timed(events((0, "write", 1), (1, "read", 1), (0, "read", 9)))),
        ("", intervals(("put", 1, 1, 2), ("put", 2, 3, 4), ("get", 1, 5, 6))),
        ("--model set-full", events((0, "add", 1), (0, "add", 2), (1, "read", [1], FINAL))),
        ("--model list-append", timed(events((0, "txn", [["append", 1, 7]]), (1, "txn", [["r", 1, []]])))),
    ],
)
def test_an_intact_part_can_prove_an_anomaly(check, options, history):
    assert check(lines(history) + TORN, options)["validity"] == "INVALID"


@pytest.mark.parametrize(
    ("model", "history"),
    [
        ("kv", events((0, "write", None), (1, "read", None))),
        ("kv", events((0, "write", None), (1, "read", 1))),
        ("kv", events((0, "read", None))),
        ("sessions", events((0, "read", None))),
        ("set", events((0, "add", None), (1, "read", None))),
        ("string-kv", events((0, "put", None), (1, "get", None))),
        ("multi-register", events((0, "txn", [["w", 1, None]]), (1, "txn", [["r", 1, None]]))),
        ("list-append", events((0, "txn", [["append", 1, None]]), (1, "txn", [["r", 1, None]]))),
        ("list-append", events((1, "txn", [["r", 1, []]]))),
    ],
)
def test_a_history_without_values_is_unknown(check, model, history):
    verdict = check(lines(history), f"--model {model}")
    assert verdict["validity"] == "UNKNOWN" and "has a value" in verdict["reason"]


def test_a_write_of_null_among_others_is_a_deletion(check):
    assert check(lines(events((0, "write", 1), (0, "write", None), (1, "read", None))))["validity"] == "VALID"


@pytest.mark.parametrize("step", [1, 2], ids=["events", "completions"])
@pytest.mark.parametrize(
    ("options", "write", "seen"),
    [
        ("--model list-append --consistency serializable", "append", [7]),
        ("--model rw-register --consistency read-committed", "w", 7),
        ("--model long-fork", "w", 7),
    ],
)
def test_a_final_read_must_have_every_acknowledged_write(check, options, write, seen, step):
    def validity(value, *marks):
        history = events((0, "txn", [[write, "a", 7]]), (1, "txn", [["r", "a", value]], *marks))
        return check(lines(history[step - 1 :: step]), options)["validity"]

    assert [validity(seen, FINAL), validity(None, FINAL), validity(None)] == ["VALID", "INVALID", "VALID"]


@pytest.mark.parametrize(("seen", "validity"), [(7, "VALID"), (None, "INVALID")])
def test_so_must_that_of_a_session(check, seen, validity):
    assert check(lines(events((0, "write", 7), (1, "read", seen, FINAL))), "--model sessions")["validity"] == validity


@pytest.mark.parametrize(
    ("faults_ns", "count", "validity"), [(102, 4, "INVALID"), (103, 4, "VALID"), (102, 6, "UNKNOWN")]
)
def test_a_run_says_which_reads_of_its_history_are_final(check, tmp_path, faults_ns, count, validity):
    run = RunDirectory(tmp_path)
    run.trial.touch()
    Observations(events=count, faults_ns=faults_ns).store(run)
    history = lines(timed(events((0, "txn", [["append", "a", 7]]), (1, "txn", [["r", "a", []]]))))
    assert check(history, "--model list-append --consistency serializable", run.history)["validity"] == validity


@pytest.mark.parametrize(("stored", "validity"), [("VALID", "VALID"), ("INVALID", "UNKNOWN")])
def test_the_directory_of_a_failed_test_does_not_pass(check, tmp_path, stored, validity):
    (tmp_path / "history.jsonl").write_text(lines(SOUND))
    (tmp_path / "verdict.json").write_text(json.dumps({"validity": stored}))
    assert check(None, path=tmp_path)["validity"] == validity


@pytest.mark.parametrize(
    ("options", "history"),
    [
        ("", events((0, "read", 5), (1, "write", 4), (1, "write", 5))),
        ("", events((0, "cas", [5, 6]), (1, "read", 6))),
        ("--consistency sequential", events((0, "read", 5), (1, "write", 4))),
        ("--model rw-register", events((0, "txn", [["r", "a", 5], ["w", "a", 6]]))),
        ("--model multi-register", events((0, "txn", [["r", "a", 5], ["w", "a", 6]]))),
        ("--model counter", events((0, "add", 2), (1, "read", 7))),
    ],
)
def test_an_initial_value_is_suggested(check, options, history):
    verdict = check(lines(history), options)
    assert verdict["validity"] == "INVALID" and "--initial 5 would explain" in verdict["stats"]["notes"][0]
    assert check(lines(history), f"{options} --initial 5")["validity"] == "VALID"


@pytest.mark.parametrize("before", [(0, "read", None), (0, "write", 4)])
def test_an_initial_value_that_explains_nothing_is_not_suggested(check, before):
    assert "notes" not in check(lines(events(before, (1, "read", 5))))["stats"]


def test_a_later_write_that_failed_is_not_blamed(check):
    history = events((0, "read", 5), (1, "write", 5))
    history[-1]["type"] = "fail"
    assert "no client had tried to write" in check(lines(history))["anomalies"][0]["message"]


@pytest.mark.parametrize(("second", "validity", "names"), [(10, "VALID", []), (None, "INVALID", ["lost-update"])])
def test_an_unknown_operation_is_named_and_can_be_ignored(check, second, validity, names):
    history = events((0, "txn", [["r", 1, None], ["w", 1, 10]]), (1, "txn", [["r", 1, second], ["w", 1, 20]]))
    history.insert(1, {"type": "ok", "f": "commit", "client": 0})
    reason = check(lines(history), "--model rw-register")["reason"]
    assert "no operation 'commit'" in reason and "--ignore commit" in reason and "missing" not in reason
    verdict = check(None, "--model rw-register --ignore commit")
    assert (verdict["validity"], [one["name"] for one in verdict["anomalies"][:1]]) == (validity, names)


def test_keys_that_differ_by_accident_are_named(check):
    history = events((0, "write", 1, {"key": "a b"}), (0, "read", 1, {"key": "a b"}))
    assert check(lines(history))["validity"] == "VALID"
    history[0]["key"] = "a\N{NO-BREAK SPACE}b"
    verdict = check(lines(history))
    assert "its key 'a b' differs" in verdict["reason"] and "Unicode normalization" in verdict["warnings"][0]


def test_the_default_model_does_not_pass_what_it_skips(check):
    history = events((0, "write", 1), (0, "read", 1), (1, "enqueue", 1, {"key": "jobs"}))
    assert "does not check enqueue" in check(lines(history))["reason"]
    assert check(None, "--model kv")["validity"] == "VALID"


def test_a_key_or_a_time_under_another_name_is_not_ignored(check):
    shelves = events((0, "write", 1, {"shelf": "a"}), (0, "write", 2, {"shelf": "b"}), (1, "read", 1, {"shelf": "a"}))
    assert "'shelf' looks like one" in check(lines(shelves))["reason"]
    assert check(None, "--ignore shelf")["validity"] == "INVALID"
    assert check(lines(shelves).replace("shelf", "server"))["validity"] == "INVALID"
    stamped = timed(SOUND, "ts")
    assert check(lines(stamped))["validity"] == "VALID"
    assert "'ts' looks like one" in check(lines(sorted(stamped, key=lambda one: one["client"])))["reason"]


@pytest.mark.parametrize("level", ["sessions", "sequential"])
def test_a_search_that_gives_up_is_unknown(check, monkeypatch, level):
    history = events((0, "write", 1), (1, "cas", [1, 2]), (2, "read", None), (0, "cas", [1, 3]))
    history[3]["type"] = "info"
    history[-1] |= {"type": "fail", "error": "mismatch"}
    assert check(lines(history), f"--consistency {level}")["validity"] == "VALID"
    monkeypatch.setattr(interleaving, "_DOUBTFUL_MAX", 0)
    assert "reached its limit" in check(None, f"--consistency {level}")["reason"]


def test_a_check_that_compared_nothing_is_unknown(check):
    assert "--initial" in check(lines(events((0, "read", [5, 5]))), "--model bank")["reason"]
    assert "has no response" in check(lines(SOUND[:-1]), "--model total-availability")["reason"]
