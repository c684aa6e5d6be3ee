"""A history file is read as its author meant it, or rejected with its line."""

from __future__ import annotations

import gzip
import json
import runpy
from pathlib import Path

import pytest

from seatrial.checkers.formats.loader import load
from seatrial.cli.parser import run_arguments
from seatrial.harness.output.report.nemesis import nemesis_spans


@pytest.fixture
def check(tmp_path, capsys):
    def checked(text, *options):
        (tmp_path / "history").write_text(text)
        run_arguments(["check", str(tmp_path / "history"), "--json", *options])
        return json.loads(capsys.readouterr().out)

    return checked


def edn(*events):
    """Return one map for each `process type f value`, which may be followed by more fields."""
    return "".join("{{:process {} :type :{} :f :{} :value {}}}\n".format(*event.split(" ", 3)) for event in events)


def lines(*records):
    return "".join(json.dumps(record) + "\n" for record in records)


TABLE = "type,f,value,client,error\ninvoke,write,2,0,\nfail,write,2,0,%s\ninvoke,read,,1,\nok,read,2,1,%s\n"
READ = ("0 invoke write 4", "0 ok write 4", "1 invoke read nil")
DAMAGED = {
    "open quote": (TABLE % ('"timed out', ""), "line 3: a quote is not closed"),
    "quote that a later row closes": (TABLE % ('"timed out', 'late"'), "line 3: a quote is not closed"),
    "extra cell": (TABLE % ("a,b", ""), "line 3: the row has 6 cells"),
    "odd map": (edn(*READ, "1 ok read 4 :node :rack one"), "line 4: damaged: a map has a key without a value"),
    "two stray words": (edn(*READ, "1 ok read :a b :c :d e"), "line 4: damaged: a map has a key without a value"),
    "long EDN integer": (edn(*READ, "1 ok read " + "9" * 5000), "line 4: damaged: an integer is too long"),
    "long JSON integer": ('{"type": "ok", "value": %s}\n' % ("9" * 5000), "line 1: damaged: an integer is too long"),
    "huge time": (edn('0 invoke read nil :time "1e9999999999"'), "is not a time"),
    "element only in the response": (edn("0 invoke add nil", "0 ok add 3"), "line 1: the invocation of an add has no"),
    "return before call": (lines({"op": "get", "call": 5, "return": 3}), "line 1: the operation returns before"),
}


@pytest.mark.parametrize("name", DAMAGED)
def test_damage_is_rejected_with_its_line(check, name):
    text, reason = DAMAGED[name]
    verdict = check(text)
    assert verdict["validity"] == "UNKNOWN"
    assert reason in verdict["reason"]


def test_unusual_text_is_accepted(check, tmp_path):
    assert check(TABLE % ('"timed out,\n  twice"', "x" * 200_000))["validity"] == "INVALID"
    text = edn(*READ, r"""1 ok read 4 :pattern #"\d+\"" :var #'a/b :object #<Thing 1>""")
    assert check(text)["validity"] == "VALID"
    (tmp_path / "history.edn.gz").write_bytes(gzip.compress(text.encode()))
    assert run_arguments(["check", str(tmp_path)]) == 0


STALE = ("0 invoke write 4", "0 ok write 4", "1 invoke write 5", "1 ok write 5", "2 invoke read nil", "2 ok read 4")
OVERLAP = ("1 invoke read nil", "0 invoke write 4", "0 ok write 4", "1 ok read 4")


@pytest.mark.parametrize(
    ("events", "times", "validity", "warning"),
    [
        (STALE, (7, 7, 7, 7, 7, 7), "INVALID", "all events have the same time"),
        (STALE, (7, 7, 8, 8, 8, 8), "INVALID", "most events share their time"),
        (STALE, (10, 20, 50, 60, 30, 40), "INVALID", "the times contradict the indexes, first on line 5"),
        (STALE, (10, 20, 30, 60, 40, 50), "VALID", "the indexes only number the rows"),
        (OVERLAP, (10, 20, 20, 10), "VALID", "each completion repeats the time of its invocation"),
    ],
)
def test_times_that_cannot_be_right_give_way_to_the_order(check, events, times, validity, warning):
    verdict = check(edn(*(f"{one} :index {n} :time {times[n]}" for n, one in enumerate(events))))
    assert verdict["validity"] == validity
    assert [one[: len(warning)] for one in verdict["warnings"]] == [warning]


def test_responses_without_times_say_nothing_about_real_time(check):
    events = ("0 ok txn [[:w :a 1]]", "1 ok txn [[:r :b nil]]", "1 ok txn [[:r :a nil]]")
    verdict = check(edn(*events), "--model", "rw-register")
    assert (verdict["validity"], verdict["stats"]["not"], "notes" in verdict["stats"]) == ("VALID", [], False)
    assert check(edn(*events), "--model", "rw-register", "--durability")["validity"] == "UNKNOWN"
    timed = edn(*(f"{one} :time {n + 1}" for n, one in enumerate(events)))
    assert check(timed, "--model", "rw-register", "--durability")["validity"] == "INVALID"


@pytest.mark.parametrize(
    ("model", "events"),
    [
        ("kv", (*READ, "1 fail read nil")),
        ("multi-register", ("0 invoke txn [[:w 1 1]]", "0 ok txn [[:w 1 1]]")),
        ("bank", ("0 ok read {}",)),
    ],
)
def test_a_history_without_an_observation_is_unknown(check, model, events):
    assert "nothing to check" in check(edn(*events), "--model", model)["reason"]


def test_a_conversion_is_mentioned_once(check):
    verdict = check(edn(*READ, '1 ok read "4"', "1 invoke read nil", '1 ok read "4"'))
    assert verdict["warnings"] == ['line 4: the text "4" was read as 4; later ones were converted alike']


@pytest.mark.parametrize(("read", "validity"), [("b", "VALID"), ("c", "VALID"), ("a", "INVALID")])
def test_one_record_for_each_operation(check, read, validity):
    rows = [("put", "a", 1, 2), ("put", "b", 3, 4), ("put", "c", 3, None), ("get", read, 8, 9), ("get", "b", 3, 9)]
    nested = [
        {"ClientId": 0, "Input": {"Op": int(f == "put"), "Key": "x", "Value": value * (f == "put")}, "Call": call}
        | {"Output": {"Value": value * (f == "get")}, "Return": end or -1}
        for f, value, call, end in rows
    ]
    assert check(lines(*nested), "--model", "string-kv")["validity"] == validity
    table = "op,value,start_ns,end_ns\n" + "".join(f"{f},{v},{call},{end or ''}\n" for f, v, call, end in rows)
    assert check(table)["validity"] == validity


def test_output_has_the_notation_and_the_lines_of_the_file(tmp_path, capsys):
    key = r':key "k\nVALID"'
    events = ("0 invoke write [:a nil]", "0 ok write [:a nil]", "1 invoke read nil", '1 ok read ["b" true]')
    (path := tmp_path / "history").write_text("\n" + edn(*(f"{one} {key}" for one in events)))
    assert run_arguments(["check", str(path), "--report", str(tmp_path / "report.html")]) == 1
    output, page = capsys.readouterr().out, (tmp_path / "report.html").read_text()
    assert '["b" true]' in output and r"key k\nVALID:" in output and "lines 4, 5" in output
    assert "[&#34;b&#34; true]" in page and "<tr><td>4</td>" in page


def test_nemesis_events_become_intervals(tmp_path):
    names = ("start-partition", "kill", "stop-partition", "bump-clock", "start", "start", "pause")
    events = [f":nemesis info {f} nil :time {100 * n + end}" for n, f in enumerate(names, 1) for end in (0, 5)]
    (path := tmp_path / "history").write_text(edn("0 invoke read nil :time 1", *events, "0 ok read nil :time 900"))
    spans = [
        (one.began.fault, one.began.time_ns, one.healed and one.healed.time_ns) for one in nemesis_spans(load(path), 0)
    ]
    assert spans == [("partition", 100, 305), ("kill", 200, 505), ("bump-clock", 400, 405), ("pause", 700, None)]
    run_arguments(["check", str(path), "--report", str(tmp_path / "report.html")])
    assert "start-partition (line 2)" in (tmp_path / "report.html").read_text()


def test_a_deeply_nested_plan_is_rejected_in_one_line(tmp_path, capsys):
    (plan := tmp_path / "plan.json").write_text("[" * 100_000)
    assert run_arguments(["run", "--env", "sim", "--plan", str(plan), "--out", str(tmp_path / "run")]) == 64
    assert "nested too deeply" in capsys.readouterr().err


@pytest.mark.full
def test_damaged_files_give_no_traceback(tmp_path):
    fuzz = runpy.run_path(str(Path(__file__).with_name("damaged_histories.py")))["fuzz"]
    assert fuzz(range(300), tmp_path) == {0, 1, 2}
