"""Transactions: each anomaly is found under its name and told with its reasons, and its sound twin is VALID."""

from __future__ import annotations

import json
import random
import re
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from _random_transactions import (
    SERIALIZABLE,
    SESSION,
    SNAPSHOT,
    STRICT,
    STRONG_SNAPSHOT,
    Txn,
    history_of,
    is_explained,
    random_history,
)
from seatrial.checkers.base import Evidence, Validity, Verdict
from seatrial.checkers.budget import OutOfBudget
from seatrial.checkers.check_file import judge
from seatrial.checkers.formats.loader import load
from seatrial.checkers.registry import by_model
from seatrial.checkers.txn.graph import Dependencies
from seatrial.checkers.txn.levels import ANOMALIES, LEVELS, PROCESS, REALTIME, forbids, implied, ruled_out_by
from seatrial.checkers.txn.list_append import ListAppend
from seatrial.cli.check_command import check_command
from seatrial.history import OpType


def txn(client: int, begin: int, end: int, told: str, outcome: str = "ok", *, registers: bool = False) -> Txn:
    """`append x 1, r x 1 2`: a read has behind its key what it saw."""
    parts: list[list[Any]] = []
    for part in told.split(", "):
        f, key, *values = part.split()
        numbers = [int(value) for value in values]
        parts.append([f, key, numbers if f == "r" and not registers else numbers[0] if numbers else None])
    asked = [[f, key, None if f == "r" else value] for f, key, value in parts]
    return Txn(client, begin, end, asked, parts, OpType(outcome))


def verdict_of(made: Sequence[Txn], consistency: str = STRICT, model: str = "list-append") -> Verdict:
    checker: Any = by_model(model)
    return replace(checker, consistency=consistency).check(Evidence(history=history_of(made)))


def together(*told: str) -> list[Txn]:
    """Transactions of several clients, all at the same time."""
    return [txn(client, 0, 9, one) for client, one in enumerate(told)]


# The anomaly, and the same with other answers.
CASES: dict[str, tuple[list[Txn], list[Txn]]] = {
    "phantom": (together("append x 1", "r x 1 9"), together("append x 1", "r x 1")),
    "duplicate-elements": (together("append x 1", "r x 1 1"), together("append x 1", "r x 1")),
    "G0": (
        together("append x 1, append y 1", "append x 2, append y 2", "r x 1 2", "r y 2 1"),
        together("append x 1, append y 1", "append x 2, append y 2", "r x 1 2", "r y 1 2"),
    ),
    "G1a": (
        [txn(0, 0, 9, "append x 1", "fail"), txn(1, 0, 9, "r x 1")],
        [txn(0, 0, 9, "append x 1", "fail"), txn(1, 0, 9, "r x")],
    ),
    "G1b": (together("append x 1, append x 2", "r x 1"), together("append x 1, append x 2", "r x 1 2")),
    "G1c": (together("append x 1, r y 1", "append y 1, r x 1"), together("append x 1, r y", "append y 1, r x 1")),
    "dirty-update": (
        [txn(0, 0, 9, "append x 1", "fail"), txn(1, 0, 9, "append x 2"), txn(2, 0, 9, "r x 1 2")],
        [txn(0, 0, 9, "append x 1", "fail"), txn(1, 0, 9, "append x 2"), txn(2, 0, 9, "r x 2")],
    ),
    "incompatible-order": (
        together("append x 1", "append x 2", "r x 1", "r x 2"),
        together("append x 1", "append x 2", "r x 1", "r x 1 2"),
    ),
    "future-read": (together("r x 1, append x 1"), together("r x, append x 1")),
    "lost-update": (together("r x, append x 1", "r x, append x 2"), together("r x, append x 1", "r x 1, append x 2")),
    "internal": (together("append x 1, r x"), together("append x 1, r x 1")),
    "G-single": (together("append x 1, append y 1", "r x 1, r y"), together("append x 1, append y 1", "r x 1, r y 1")),
    "G-nonadjacent": (
        together("append x 1", "append y 1", "r x 1, r y", "r y 1, r x"),
        together("append x 1", "append y 1", "r x 1, r y", "r y 1, r x 1"),
    ),
    "G2-item": (together("r x, append y 1", "r y, append x 1"), together("r x, append y 1", "r y 1, append x 1")),
}
# One client's transactions; with a client for each, time alone orders them.
IN_ORDER: dict[str, tuple[list[Txn], list[Txn]]] = {
    "G0": (
        [txn(0, 0, 1, "append x 1"), txn(0, 2, 3, "append x 2"), txn(1, 0, 9, "r x 2 1")],
        [txn(0, 0, 1, "append x 1"), txn(0, 2, 3, "append x 2"), txn(1, 0, 9, "r x 1 2")],
    ),
    "G1c": (
        [txn(0, 0, 1, "r x 1"), txn(0, 2, 3, "append x 1")],
        [txn(0, 0, 1, "r x"), txn(0, 2, 3, "append x 1")],
    ),
    "G-single": (
        [txn(0, 0, 1, "append x 1"), txn(0, 2, 3, "r x")],
        [txn(0, 0, 1, "append x 1"), txn(0, 2, 3, "r x 1")],
    ),
    "G-nonadjacent": (
        [txn(0, 0, 1, "append y 1"), txn(0, 2, 3, "r x"), txn(1, 0, 9, "append x 1"), txn(2, 0, 9, "r x 1, r y")],
        [txn(0, 0, 1, "append y 1"), txn(0, 2, 3, "r x 1"), txn(1, 0, 9, "append x 1"), txn(2, 0, 9, "r x 1, r y")],
    ),
    "G2-item": (
        [
            txn(0, 0, 4, "append x 1"),
            txn(0, 5, 9, "r y"),
            *(txn(2, 0, 9, "append y 1, r z"), txn(3, 0, 9, "append z 1, r x")),
        ],
        [
            txn(0, 0, 4, "append x 1"),
            txn(0, 5, 9, "r y"),
            *(txn(2, 0, 9, "append y 1, r z"), txn(3, 0, 9, "append z 1, r x 1")),
        ],
    ),
}
for name, (bad, good) in IN_ORDER.items():
    CASES[name + PROCESS] = bad, good
    CASES[name + REALTIME] = tuple([replace(one, client=n) for n, one in enumerate(side)] for side in (bad, good))


@pytest.mark.parametrize("name", CASES)
def test_anomaly_is_found_and_its_twin_is_valid(name: str) -> None:
    bad, good = CASES[name]
    assert verdict_of(good).validity is Validity.VALID
    for level in LEVELS:
        verdict = verdict_of(bad, level)
        assert (name in {anomaly.name for anomaly in verdict.anomalies}) is forbids(level, name), level
        assert verdict_of(good, level).validity is Validity.VALID
    assert ruled_out_by(name)


def test_every_anomaly_has_its_histories() -> None:
    in_order = {name + suffix for name in IN_ORDER for suffix in (PROCESS, REALTIME)}
    in_test_isolation_levels = {"fractured-read", "non-monotonic-view", "G-monotonic", "causality-violation"}
    assert set(ANOMALIES) | in_order == {*CASES, *in_test_isolation_levels, "non-prefix-read"}


def test_levels_allow_what_they_are_known_to_allow() -> None:
    assert all("read-uncommitted" in implied(level) for level in LEVELS)
    assert not forbids("snapshot-isolation", "G2-item")
    assert not forbids("repeatable-read", "internal")
    assert not forbids("read-committed", "G-single")
    assert not forbids("serializable", "G-single-realtime")
    assert {level for level in LEVELS if forbids(level, "G2-item")} == {
        *("repeatable-read", "serializable", "strong-session-serializable", "strict-serializable")
    }


def test_reasons_are_told_in_plain_words() -> None:
    (stale,) = verdict_of([txn(0, 0, 1, "append x 1, r y"), txn(1, 2, 3, "r x")]).anomalies
    assert stale.name == "G-single-realtime"
    assert stale.message == (
        'T1 comes before T2: T1 had ended when T2 began; T2 comes before T1: T2 read "x" as [] and missed '
        "T1's append of 1"
    )
    assert [row["value"] for row in stale.detail["core"]] == ["append x 1, r y []", "r x []"]
    assert stale.ops == (0, 1, 2, 3)


def test_what_nobody_answered_may_have_happened_or_not() -> None:
    unknown = txn(0, 0, 1, "append x 1, append y 1", "info")
    assert verdict_of([unknown, txn(1, 2, 3, "r x")]).validity is Validity.VALID
    assert verdict_of([unknown, txn(1, 2, 3, "r x"), txn(1, 4, 5, "r x 1")]).validity is Validity.VALID
    torn = verdict_of([unknown, txn(1, 2, 3, "r x 1, r y")], SNAPSHOT)
    assert [anomaly.name for anomaly in torn.anomalies] == ["G-single"]


def test_a_read_of_what_is_appended_later_is_named_wherever_it_stands() -> None:
    """As Elle's own cases have it: from before any append, and from between two."""
    for odd in ("r x 3 1 2, append x 1", "append x 1, r x 3 1, append x 3"):
        found = verdict_of(together(odd, "append x 2")).anomalies
        assert "future-read" in {anomaly.name for anomaly in found}


def test_a_cycle_is_explained_beside_keys_that_cannot_be_judged() -> None:
    twice = [f"append z 1, append x {n}, append y {n}" for n in (1, 2)]
    verdict = verdict_of(together(*twice, "r x 1 2", "r y 2 1, r z 1"))
    assert [anomaly.name for anomaly in verdict.anomalies] == ["G0"]
    assert '1 was appended to "z" more than once' in verdict.reason


def test_in_json_one_is_one_point_zero() -> None:
    made = together("append x 1", "r x 1")
    made[1].told[0][2] = [1.0]
    assert verdict_of(made).validity is Validity.VALID


def test_what_cannot_be_told_apart_is_unknown_and_hides_nothing() -> None:
    twice = together("append x 1", "append x 1", "r x 1")
    assert (verdict := verdict_of(twice)).validity is Validity.UNKNOWN
    assert '1 was appended to "x" more than once' in verdict.reason
    assert verdict_of([*twice, txn(9, 0, 9, "append y 1, r y")]).validity is Validity.INVALID
    assert verdict_of(together("append x 1")).reason.startswith("nothing to check")


# The same of registers; where only their order in time tells what is older, a client for each.
REGISTERS: dict[str, tuple[list[str], list[str]]] = {
    "phantom": (["w x 1", "r x 9"], ["w x 1", "r x 1"]),
    "G1b": (["w x 1, w x 2", "r x 1"], ["w x 1, w x 2", "r x 2"]),
    "G1c": (["w x 1, r y 1", "w y 1, r x 1"], ["w x 1, r y", "w y 1, r x 1"]),
    "future-read": (["r x 1, w x 1"], ["r x, w x 1"]),
    "lost-update": (["r x, w x 1", "r x, w x 2"], ["r x, w x 1", "r x 1, w x 2"]),
    "internal": (["w x 1, r x"], ["w x 1, r x 1"]),
    "G-single": (["w x 1, w y 1", "r x 1, r y"], ["w x 1, w y 1", "r x 1, r y 1"]),
    "G-nonadjacent": (["w x 1", "w y 1", "r x 1, r y", "r y 1, r x"], ["w x 1", "w y 1", "r x 1, r y", "r y 1, r x 1"]),
    "G2-item": (["r x, w y 1", "r y, w x 1"], ["r x, w y 1", "r y 1, w x 1"]),
}


@pytest.mark.parametrize("name", REGISTERS)
def test_anomaly_of_registers_is_found_and_its_twin_is_valid(name: str) -> None:
    bad, good = ([txn(n, 0, 9, told, registers=True) for n, told in enumerate(side)] for side in REGISTERS[name])
    for level in LEVELS:
        found = {anomaly.name for anomaly in verdict_of(bad, level, "rw-register").anomalies}
        assert (name in found) is forbids(level, name), level
        assert verdict_of(good, level, "rw-register").validity is Validity.VALID


def test_a_value_that_its_writer_read_before_is_older_than_none() -> None:
    odd = [txn(0, 0, 1, "r x 1, w x 1", registers=True), txn(1, 0, 1, "w x 2", registers=True)]
    verdict = verdict_of([*odd, txn(0, 4, 5, "r x 1", registers=True)], model="rw-register")
    assert [anomaly.name for anomaly in verdict.anomalies] == ["future-read"]


def test_registers_are_ordered_by_when_their_values_were_seen() -> None:
    """Both writes are under way when 2, 1 and again 2 are read: no order of the writes explains that."""
    writes = [txn(0, 0, 20, "w x 1", registers=True), txn(1, 0, 20, "w x 2", registers=True)]
    reads = [txn(2 + n, 2 * n, 2 * n + 1, f"r x {seen}", registers=True) for n, seen in enumerate((2, 1, 2), 1)]
    assert verdict_of([*writes, *reads[:2]], model="rw-register").validity is Validity.VALID
    (anomaly,) = verdict_of([*writes, *reads], "strong-snapshot-isolation", "rw-register").anomalies
    assert anomaly.name == "G-single-realtime"
    assert "which is older than" in anomaly.message
    assert verdict_of([*writes, *reads], SERIALIZABLE, "rw-register").validity is Validity.VALID


LEVELS_TRIED = (SERIALIZABLE, SESSION, STRICT, SNAPSHOT, STRONG_SNAPSHOT)


@pytest.mark.full
@pytest.mark.parametrize("first", range(0, 300, 50))
@pytest.mark.parametrize(("model", "write"), [("list-append", "append"), ("rw-register", "w")])
def test_verdicts_are_those_of_a_search_over_all_orders(model: str, write: str, first: int) -> None:
    """Of lists exactly; of registers and snapshots, what is called INVALID is."""
    for seed in range(first, first + 50):
        rng = random.Random(seed)
        made = random_history(rng, write, transactions=rng.randint(2, 5))
        for level in LEVELS_TRIED:
            validity = verdict_of(made, level, model).validity
            if is_explained(made, level):
                assert validity is not Validity.INVALID, (seed, level)
            elif "serializable" in level and model == "list-append":
                assert validity is Validity.INVALID, (seed, level)


@pytest.mark.full
@pytest.mark.parametrize(("model", "write"), [("list-append", "append"), ("rw-register", "w")])
def test_where_values_are_reused_no_sound_history_is_accused(model: str, write: str) -> None:
    for seed in range(400):
        rng = random.Random(seed)
        made = random_history(rng, write, transactions=rng.randint(2, 5), keys=3, reused=0.2)
        if verdict_of(made, STRICT, model).validity is Validity.INVALID:
            assert not is_explained(made, STRICT), seed


JEPSEN = """\
{:type :invoke, :f :txn, :value [[:append 3 1] [:r 4 nil]], :time 10, :process 0, :index 0}
{:type :info, :f :start-partition, :value ["n1" "n2"], :time 12, :process :nemesis, :index 1}
{:type :ok, :f :txn, :value [[:append 3 1] [:r 4 nil]], :time 20, :process 0, :index 2}
{:type :invoke, :f :txn, :value [[:append 4 1]], :time 21, :process 2, :index 3}
{:type :info, :f :txn, :value [[:append 4 1]], :time 22, :process 2, :index 4, :error [:timeout "no answer"]}
{:type :invoke, :f :txn, :value [[:r 3 nil]], :time 30, :process 1, :index 5}
{:type :ok, :f :txn, :value [[:r 3 [1]]], :time 40, :process 1, :index 6}
"""


@pytest.mark.parametrize("form", ["edn", "json"])
def test_jepsens_histories_are_taken_as_they_are(form: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = tmp_path / f"history.{form}"
    sound, stale = JEPSEN, JEPSEN.replace("[:r 3 [1]]", "[:r 3 []]")
    for text, status in ((sound, 0), (stale, 1)):
        path.write_text(text)
        if form == "json":
            names = ("type", "f", "value", "time", "client", "number")
            lines = [{name: getattr(op, name) for name in names} for op in load(path).ops]
            path.write_text("".join(json.dumps(line) + "\n" for line in lines))
        assert check_command(path, model="list-append", json=False) == status
    told = capsys.readouterr().out
    assert "G-single-realtime (stale read):\n" in told
    assert "    T1 comes before T2: T1 had ended when T2 began\n" in told
    assert re.search(r"T2, line \d+, client 1: r 3 \[\]", told)
    assert told.index("lost-write") < told.index("G-single-realtime (stale read):")
    assert judge(load(path), "list-append", consistency="serializable").validity is Validity.VALID


def test_a_long_cycle_is_told_only_where_nothing_shorter_is() -> None:
    ring = [f"append k{n} 1, r k{(n + 1) % 12} 1" for n in range(12)]
    (long,) = verdict_of(together(*ring)).anomalies
    assert long.name == "G1c"
    assert long.message.endswith("; and so on through 12 transactions, back to T1")
    assert len(long.detail["because"]) == len(long.detail["core"]) == 12
    both = verdict_of([*together(*ring), txn(20, 0, 9, "append y 1, r y")])
    assert [anomaly.name for anomaly in both.anomalies] == ["internal"]
    assert both.stats["anomalies"] == {"internal": 1, "G1c": 1}


def test_orders_in_time_that_follow_each_other_are_one() -> None:
    between = [txn(n, 10 * n, 10 * n + 5, f"append y{n} 1") for n in range(1, 9)]
    (stale,) = verdict_of([txn(0, 0, 1, "append x 1"), *between, txn(9, 100, 101, "r x")]).anomalies
    assert len(stale.detail["core"]) == 2


def test_lists_that_were_read_as_text_are_those_of_the_numbers_written(tmp_path: Path) -> None:
    path = tmp_path / "history.jsonl"
    text = '["append", "x", 1], ["r", "x", %s]'
    for read, validity in (('["1"]', Validity.VALID), ('["2"]', Validity.INVALID), ('["1", "one"]', Validity.INVALID)):
        asked, told = text % "null", text % read
        path.write_text(
            f'{{"type": "invoke", "f": "txn", "client": 0, "value": [{asked}]}}\n'
            f'{{"type": "ok", "f": "txn", "client": 0, "value": [{told}]}}\n'
        )
        assert judge(load(path), "list-append").validity is validity, read


def test_what_was_found_stands_when_time_runs_out() -> None:
    """The limit strikes while the lists are put in order, after one was found wrong."""

    class Late(ListAppend):
        def connect(self, graph: Dependencies, **_: bool) -> None:
            raise OutOfBudget("out of time (limit 1 s)")

    checker: Any = by_model("list-append")
    bad = verdict_of(together("append x 1, r x"))
    late = replace(checker, objects=Late).check(Evidence(history=history_of(together("append x 1, r x"))))
    assert late.anomalies == bad.anomalies
    assert late.reason == "out of time (limit 1 s)"
    good = replace(checker, objects=Late).check(Evidence(history=history_of(together("append x 1, r x 1"))))
    assert good.validity is Validity.UNKNOWN
