"""`seatrial check` on the shapes that Jepsen, Elle, Knossos and Maelstrom write, and on input beyond its limits."""

from __future__ import annotations

import gzip
from pathlib import Path

import pytest

from seatrial.checkers import registry
from seatrial.checkers.formats import decoding
from seatrial.checkers.txn import levels
from seatrial.cli.parser import run_arguments
from seatrial.harness.drivers import registry as systems
from seatrial.scenario import checking


def edn(*operations: str) -> str:
    """Return sequential operations. Each is `process f value`, optionally followed by `-> type value`."""
    lines = []
    for operation in operations:
        request, _, response = operation.partition(" -> ")
        process, f, value = request.split(" ", 2)
        kind, returned = response.split(" ", 1) if response else ("ok", value)
        name = "" if f == "-" else f" :f :{f}"
        lines += [
            f"{{:process {process} :type :{t}{name} :value {v}}}" for t, v in (("invoke", value), (kind, returned))
        ]
    return "\n".join(lines)


def completions(text: str) -> str:
    return "\n".join(text.splitlines()[1::2])


SENDS = [f'0 send [[:send "t" {n}]] -> ok [[:send "t" [{n} {n}]]]' for n in range(3)]
POLL = '1 poll [[:poll]] -> ok [[:poll {"t" [%s]}]]'
BANK = ["0 transfer {:from 0 :to 1 :amount 3}", "1 read nil -> ok {0 2, 1 8}"]
FORK = ["0 write [[:w 0 1]]", "1 write [[:w 1 1]]", "2 read [[:r 0 1] [:r 1 nil]]"]
ADDS = ["0 add 5", "1 add 3 -> info 3", "2 read nil -> ok 0"]
CYCLE = ["0 txn [[:append :a 1] [:r :b [2]]]", "1 txn [[:append :b 2] [:r :a %s]]"]

# The options, a template of the last operation, the value that makes it VALID, and one that makes it INVALID.
CASES = {
    "any name": ("list-append", ["0 append [[:append :a 1]]", "1 look [[:r :a %s]]"], "[1]", "[]"),
    "no name": ("list-append", ["0 - [[:append :a 1]]", "1 - [[:r :a %s]]"], "[1]", "[]"),
    "durability": (
        "list-append --consistency serializable --durability",
        ["0 txn [[:append :a 1]]", "1 txn [[:r :a %s]]"],
        *("[1]", "[]"),
    ),
    "long part names": ("rw-register --initial 0", ["0 txn [[:write :a 1]]", "1 txn [[:read :b %s]]"], "0", "1"),
    "repeated values": (
        "multi-register --initial 0",
        [*(f"0 txn [[:write :a {n}] [:read :b 0]]" for n in (1, 2, 1)), "1 txn [[:read :a %s]]"],
        *("1", "2"),
    ),
    "independent": ("multi-register", ["0 txn [7 [[:write :a 1]]]", "1 txn [8 [[:read :a %s]]]"], "nil", "1"),
    "namespaced": ("register", ["0 write 1", "1 read nil -> ok %s"], "1 :raw/value 2", "2 :raw/value 1"),
    "initial register": ("cas-register --initial 0", ["0 read nil -> ok %s", "0 cas [0 1]"], "0", "nil"),
    "initial counter": ("counter --initial 10", ["0 add 1", "0 read nil -> ok %s"], "11", "1"),
    "set as text": ("set", ["0 add 1", "1 read nil -> ok [%s]"], '"1"', '"2"'),
    "set-full": ("set-full", ["0 add 1", "0 add 2", "1 read nil -> ok #{}", "1 read nil -> ok #{%s}"], "1 2", "1"),
    "broadcast": ("broadcast", ["0 broadcast 1", "0 read nil -> ok [%s]", "1 read nil -> ok [1]"], "1", ""),
    "set-full duplicate": ("set-full", ["0 add 1", "1 read nil -> ok [%s]"], "1", "1 1"),
    "counter": ("eventual-counter", [*ADDS, "2 read nil -> ok %s"], "8", "0"),
    "counter gap": ("pn-counter", [*ADDS, "3 read nil -> ok %s :final? true"], "5", "6"),
    "bank": ("bank", [*BANK, "1 read nil -> ok {%s}"], "0 5, 1 5", "0 2, 1 5"),
    "bank total": ("bank --initial 10", ["1 read nil -> ok [%s]"], "5 5", "5 6"),
    "bank overdraft": ("bank", [*BANK, "1 read nil -> ok {%s}"], "0 0, 1 10", "0 -1, 1 11"),
    "bank with overdrafts": ("bank-with-overdrafts", [*BANK, "1 read nil -> ok {%s}"], "0 -1, 1 11", "0 nil, 1 10"),
    "unique-ids": ("unique-ids", ["0 generate nil -> ok [1 2]", "1 generate nil -> ok %s"], "[2 1]", "[1 2]"),
    "long-fork": ("long-fork", [*FORK, "3 read [[:r 1 1] [:r 0 %s]]"], "1", "nil"),
    "kafka offsets": ("log", [*SENDS, POLL], "[0 0] [1 1] [2 2]", "[0 0] [1 2] [2 1]"),
    "kafka assign keeps the position on a retained key": (
        "kafka",
        [*SENDS, POLL % "[0 0] [1 1] [2 2]", '1 assign ["%s"]', POLL % "[1 1]"],
        *("other", "t"),
    ),
    "kafka offsets of an indeterminate transaction count once it is read": (
        "kafka",
        [
            '0 txn [[:send "t" 1] [:send "u" 2]] -> info [[:send "t" 1] [:send "u" [%s 2]]]',
            '2 send [[:send "u" 3]] -> ok [[:send "u" [5 3]]]',
            '1 poll [[:poll]] -> ok [[:poll {"t" [[0 1]] "u" [[4 2] [5 3]]}]]',
        ],
        *("4", "5"),
    ),
    "comments": ("comments", ["0 write 1", "0 write 2", "1 read nil -> ok #{%s}"], "1", "2"),
    "sequential": (
        "sequential",
        ['0 add [7 "a"]', '0 add [7 "b"]', "1 read [7 nil] -> ok [7 [%s]]"],
        'nil "a"',
        '"b" nil',
    ),
    "kafka rebalance": (
        "partition-log",
        ['1 %s ["t"]', *SENDS, POLL % "[0 0] [1 1] [2 2]", POLL % "[1 1]"],
        *("subscribe", "assign"),
    ),
    "kafka transaction": (
        "log",
        [SENDS[0], '0 txn [[:send "t" 9] [:poll]] -> %s [[:send "t" [1 9]] [:poll {}]]', POLL % "[0 0] [1 9]"],
        *("ok", "fail"),
    ),
}


def status(tmp_path: Path, text: str | bytes, options: str) -> int:
    path = tmp_path / "history"
    path.write_bytes(text.encode() if isinstance(text, str) else text)
    return run_arguments(["check", str(path), "--model", *options.split()])


@pytest.mark.full
@pytest.mark.parametrize("name", CASES)
def test_shape_passes_and_its_twin_fails(name: str, tmp_path: Path) -> None:
    options, operations, good, bad = CASES[name]
    for value, expected in ((good, 0), (bad, 1)):
        assert status(tmp_path, edn(*(one.replace("%s", value) for one in operations)), options) == expected


@pytest.mark.parametrize(
    ("options", "mark", "expected"),
    [("set-full", " :final? true", 1), ("set-full", "", 0), ("durability", " :final? true", 0), ("durability", "", 0)],
)
def test_the_order_of_concurrent_final_reads_does_not_matter(
    options: str, mark: str, expected: int, tmp_path: Path
) -> None:
    def history(first: str, second: str) -> str:
        reads = [f"invoke read nil :process {n}{mark}" for n in (1, 2)]
        reads += [f"ok read [0 {first}] :process 1", f"ok read [0 {second}] :process 2"]
        return edn("0 add 0", "0 add 1") + "\n" + events(*reads)

    results = [status(tmp_path, history(*reads), options) for reads in (("1", "1"), ("1", ""), ("", "1"), ("", ""))]
    assert results == [0, expected, expected, 1]


def events(*lines: str) -> str:
    """Return one EDN map for each `type f value`, which may be followed by more fields."""
    return "\n".join("{{:type :{} :f :{} :value {}}}".format(*line.split(" ", 2)) for line in lines)


def test_an_assign_that_seeks_gives_up_the_position(tmp_path: Path) -> None:
    history = edn(*SENDS, POLL % "[0 0] [1 1] [2 2]", '1 assign ["t"] :seek-to-beginning? true', POLL % "[0 0]")
    assert status(tmp_path, history, "kafka") == 0


@pytest.mark.parametrize(("polled", "expected"), [('{"b" [[0 2]]}', 1), ("{}", 0)])
def test_kafka_transactions_may_not_read_each_other(polled: str, expected: int, tmp_path: Path) -> None:
    history = events(
        'invoke txn [[:send "a" 1] [:poll]] :process 0',
        'invoke txn [[:send "b" 2] [:poll]] :process 1',
        f'ok txn [[:send "a" [0 1]] [:poll {polled}]] :process 0',
        'ok txn [[:send "b" [0 2]] [:poll {"a" [[0 1]]}]] :process 1',
        "invoke poll [[:poll]] :process 2",
        'ok poll [[:poll {"b" [[0 2]]}]] :process 2',
    )
    assert status(tmp_path, history, "kafka") == expected


@pytest.mark.parametrize("fields", ["", ":process 0", ":process 0 :time 0"])
@pytest.mark.parametrize(("seen", "expected"), [("[:r :a nil] [:r :b 1]", 1), ("[:r :a 1] [:r :b 1]", 0)])
def test_concurrent_transactions_are_matched_by_their_keys(
    fields: str, seen: str, expected: int, tmp_path: Path
) -> None:
    lines = ["invoke txn [[:r :b nil] [:r :a nil]]", "invoke txn [[:r :a nil] [:r :b nil]]"]
    lines += ["ok txn [[:r :b nil] [:r :a 1]]", f"ok txn [{seen}]"]
    assert status(tmp_path, events(*(f"{line} {fields}" for line in lines)), "long-fork") == expected


def test_placeholder_times_do_not_make_operations_concurrent(tmp_path: Path) -> None:
    history = edn("0 write 1 :time 0", "1 write 2 :time -1", "2 read nil -> ok %s")
    assert [status(tmp_path, history.replace("%s", value), "register") for value in "21"] == [0, 1]


def test_completions_of_a_queue_can_show_a_violation_but_not_linearizability(tmp_path: Path) -> None:
    good, bad = (completions(edn("0 enqueue 1", f"1 dequeue nil -> ok {value}")) for value in (1, 2))
    assert [status(tmp_path, good, model) for model in ("total-queue", "queue")] == [0, 2]
    assert [status(tmp_path, bad, model) for model in ("total-queue", "queue")] == [1, 1]


@pytest.mark.full
@pytest.mark.parametrize("level", levels.PARTLY_CHECKED)
def test_a_partly_checked_level_says_when_a_pass_is_no_proof(
    level: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    options, writes = f"list-append --consistency {level}", ["0 txn [[:append :a 1]]", "1 txn [[:append :b 2]]"]
    assert status(tmp_path, edn(*writes, "2 txn [[:r :a [1]]]"), options) == 0
    assert "not a proof" not in capsys.readouterr().out
    fork = edn(*writes, "2 txn [[:r :a [1]] [:r :b []]]", "3 txn [[:r :a []] [:r :b [2]]]")
    lost_update = edn(*(f"{n} txn [[:r :a []] [:append :a {n}]]" for n in (1, 2)))
    assert status(tmp_path, lost_update if level == "prefix" else fork, options) == 0
    assert f"Level checked: {level} (only in part, so a pass is not a proof)" in capsys.readouterr().out
    assert status(tmp_path, edn(CYCLE[0], CYCLE[1] % "[1]"), options) == 1


def test_read_skew_violates_consistent_view_but_not_causal_consistency(tmp_path: Path) -> None:
    history = edn("0 txn [[:append :a 1] [:append :b 1]]", "1 txn [[:append :a 2] [:r :b []]]", "2 txn [[:r :a [1 2]]]")
    assert status(tmp_path, history, "list-append --consistency PL-2+") == 1
    assert status(tmp_path, history, "list-append --consistency causal-cerone") == 0


def test_completions_suffice_for_levels_without_real_time(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    good, bad = (completions(edn(CYCLE[0], CYCLE[1] % seen)) for seen in ("[]", "[1]"))
    assert status(tmp_path, good, "list-append --consistency serializable") == 0
    assert "Strongest levels that hold: strong-session-serializable" in capsys.readouterr().out
    assert status(tmp_path, bad, "list-append --consistency serializable") == 1
    assert status(tmp_path, good, "list-append") == 0
    assert "Level checked: strong-session-serializable" in capsys.readouterr().out
    assert status(tmp_path, good, "list-append --consistency strong-serializable") == 2
    assert "the history has no invocations" in capsys.readouterr().out


def test_a_stale_last_read_is_mentioned_although_the_level_holds(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    text = edn("0 txn [[:append :a 1]]", "1 txn [[:r :a []]]")
    assert status(tmp_path, text, "list-append --consistency serializable") == 0
    assert "Note: the last reads miss 1 acknowledged write, as stale reads may" in capsys.readouterr().out


def test_an_unknown_operation_is_named(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert status(tmp_path, edn("0 enqueue 1", "1 poll nil -> ok 1", "1 drain nil -> ok []"), "total-queue") == 2
    assert "has no operation 'poll'" in capsys.readouterr().out


def test_a_model_without_an_initial_value_rejects_one(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert status(tmp_path, edn("0 add 1"), "set --initial 0") > 1
    assert "set takes no initial value" in capsys.readouterr().err


@pytest.mark.parametrize("name", [*registry.MODELS, *registry.ALIASES])
def test_check_and_pytest_accept_the_same_names(name: str) -> None:
    checker = registry.by_model(name)
    assert checking.by_name(name, systems.by_name("own", None, {})).name == checker.name
    assert registry.by_model(checker.name).name == checker.name


def test_input_beyond_a_limit_is_rejected_in_one_line(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(decoding, "LINE_BYTES_MAX", 1 << 20)
    record = b'{"type":"%s","f":"write","client":0,"value":%s}\n'

    def writes(value: bytes) -> bytes:
        return record % (b"invoke", value) + record % (b"ok", value) + read

    read = b'{"type":"invoke","f":"read","client":0,"key":1}\n{"type":"ok","f":"read","client":0,"key":1}\n'

    assert status(tmp_path, writes(b"[" * 100 + b"]" * 100), "kv") == 0
    assert status(tmp_path, writes(b'"' + b"[" * 900 + b'"'), "kv") == 0
    for text, cause in (
        (writes(b"[" * 300 + b"]" * 300), "nested too deep"),
        (writes(b"[" * 50_000 + b"]" * 50_000), "nested too deep"),
        (writes(b'"' + b"a" * (2 << 20) + b'"'), "a line is longer than the limit of 1 MiB"),
        (gzip.compress(b"\n" * (4 << 20)), "it unpacks to more than the limit"),
    ):
        capsys.readouterr()
        assert status(tmp_path, text, "kv") == 2
        (line,) = capsys.readouterr().err.splitlines()
        assert cause in line


def test_an_acknowledged_request_without_an_id_is_not_a_pass(tmp_path):
    assert status(tmp_path, edn("0 generate nil -> ok 7", "1 generate nil -> ok nil"), "unique-ids") == 2


@pytest.mark.parametrize(
    ("change", "status"),
    [("cas [:a 1 2]", 0), ("cas [:a 3 2]", 1), ("cas [:a 1 2 3]", 2), ("cas [1 2]", 2), ("write 2", 2)],
)
def test_a_change_among_keyed_reads_is_understood_or_refused(change, status, tmp_path, capsys):
    (tmp_path / "h.edn").write_text(edn("0 write [:a 1]", f"1 {change}", "0 read [:a nil] -> ok [:a 2]"))
    assert run_arguments(["check", str(tmp_path / "h.edn")]) == status
    assert ("line 3: the reads have keys" in "".join(capsys.readouterr())) == (status == 2)
