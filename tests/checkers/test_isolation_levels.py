"""The transaction checkers against a brute-force search at every level, and the anomalies that need a version order."""

from __future__ import annotations

import random
from dataclasses import replace
from typing import Any

import pytest

import _isolation_reference as reference
import _planted_anomalies as planted
from _random_transactions import Txn, history_of, long_history, random_history
from seatrial.checkers import verdict_text
from seatrial.checkers.base import Evidence, Validity, Verdict
from seatrial.checkers.registry import by_model
from seatrial.checkers.txn import levels, search, version_orders
from seatrial.history import OpType


def txn(client: int, begin: int, end: int, *parts: list[Any]) -> Txn:
    return Txn(client, begin, end, [[f, key, None if f == "r" else value] for f, key, value in parts], [*parts])


def check(made: list[Txn], model: str, level: str) -> Verdict:
    checker: Any = by_model(model)
    return replace(checker, consistency=level).check(Evidence(history=history_of(made)))


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("generate", [random_history, reference.stale_history])
@pytest.mark.parametrize(("model", "write"), [("list-append", "append"), ("rw-register", "w")])
def test_every_level_agrees_with_brute_force(model: str, write: str, generate: Any) -> None:
    assert set(reference.LEVELS) == set(levels.LEVELS)
    outcomes = set()
    for seed in range(80):
        rng = random.Random(seed)
        made = generate(rng, write, transactions=rng.randint(2, 6))
        for level in levels.LEVELS:
            holds = reference.holds(made, level)
            assert (check(made, model, level).validity is not Validity.INVALID) is holds, (seed, level)
            outcomes.add(holds)
        for level in reference.PARTLY_CHECKED:
            assert not (check(made, model, level).anomalies and reference.holds(made, level)), (seed, level)
    assert outcomes == {True, False}


def test_a_write_cycle_through_an_unread_append_is_g0() -> None:
    writes = [txn(n, 0, 9, ["append", "a", n], ["append", "b", n]) for n in (1, 2)]
    bad = check([*writes, txn(3, 0, 9, ["r", "a", [1, 2]], ["r", "b", [2]])], "list-append", "read-uncommitted")
    (anomaly,) = bad.anomalies
    assert anomaly.name == "G0"
    assert [(one["from"], one["to"], one["kind"]) for one in anomaly.detail["edges"]] == [
        ("T1", "T2", "ww"),
        ("T2", "T1", "ww"),
    ]
    good = check([*writes, txn(3, 0, 9, ["r", "a", [1, 2]], ["r", "b", [1]])], "list-append", "read-committed")
    assert good.validity is Validity.VALID


@pytest.mark.parametrize(("model", "write", "seen"), [("list-append", "append", [1]), ("rw-register", "w", 1)])
def test_the_order_of_the_reads_tells_a_fractured_read_from_a_vanishing_one(model: str, write: str, seen: Any) -> None:
    writer, hit, miss = txn(0, 0, 9, [write, "a", 1], [write, "b", 1]), ["r", "a", seen], ["r", "b", None]
    fractured, vanishing = [writer, txn(1, 0, 9, miss, hit)], [writer, txn(1, 0, 9, hit, miss)]
    assert [one.name for one in check(fractured, model, "read-atomic").anomalies] == ["fractured-read"]
    assert check(fractured, model, "monotonic-atomic-view").validity is Validity.VALID
    assert [one.name for one in check(vanishing, model, "monotonic-atomic-view").anomalies] == ["non-monotonic-view"]
    assert check(vanishing, model, "read-committed").validity is Validity.VALID


def test_a_duplicate_is_found_in_a_read_that_is_not_the_longest() -> None:
    made = [txn(n, 0, 9, ["append", "a", n]) for n in (1, 2, 3)]
    made += [txn(4, 0, 9, ["r", "a", [1, 2, 3]]), txn(5, 0, 9, ["r", "a", [1, 1]])]
    assert [one.name for one in check(made, "list-append", "read-uncommitted").anomalies] == ["duplicate-elements"]


def _overwritten(start: int, last: int) -> list[Txn]:
    return [
        txn(20, start, start + 3, ["r", "a", None], ["w", "a", 5]),
        txn(21, start + 1, start + 2, ["w", "a", 6]),
        txn(22, start + 4, start + 5, ["r", "a", last]),
    ]


@pytest.mark.parametrize("padding", [0, 300])
def test_a_refutation_covers_both_orders_of_two_writes(padding: int) -> None:
    others = [txn(n % 5, 2 * n, 2 * n + 1, ["w", "b", n], ["r", "a", None]) for n in range(padding)]
    level = "strong-snapshot-isolation"
    assert check([*others, *_overwritten(2 * padding, 6)], "rw-register", level).validity is Validity.VALID
    (anomaly,) = check([*others, *_overwritten(2 * padding, 5)], "rw-register", level).anomalies
    assert [case["if"] for case in anomaly.detail["cases"]] == ['T1 wrote "a" before T2', 'T2 wrote "a" before T1']
    assert [row["client"] for row in anomaly.detail["core"]] == [20, 21, 22]


@pytest.mark.full
def test_a_session_orders_values_that_are_far_apart() -> None:
    others = [txn(1, 10 + 2 * n, 11 + 2 * n, ["w", "a", 100 + n]) for n in range(151)]
    own = [txn(0, 0, 1, ["w", "a", 10]), txn(0, 2, 3, ["w", "a", 20])]
    for seen, names in ((10, ["G-single-process"]), (20, [])):
        made = [*own, *others, txn(0, 900, 901, ["r", "a", seen])]
        assert [one.name for one in check(made, "rw-register", "strong-session-serializable").anomalies] == names


@pytest.mark.full
@pytest.mark.parametrize("level", ["serializable", "snapshot-isolation"])
@pytest.mark.parametrize("prunes", [False, True])
def test_a_small_history_keeps_its_verdict_inside_a_long_one(
    level: str, prunes: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if prunes:
        monkeypatch.setattr(search, "_FREE_DEAD_ENDS", -1)
    rng = random.Random(1)
    long = planted.background(rng, 200, level)
    for is_valid in (True, False):
        verdict = planted.check(planted.planted(rng, long, planted.small(rng, level, is_valid=is_valid)), level)
        assert (verdict.validity is Validity.VALID) is is_valid
        assert level not in verdict.stats["unproven"]
        assert all(len(one.detail["core"]) <= 7 for one in verdict.anomalies)


def test_a_search_that_reaches_its_limit_says_how_much_it_covered(monkeypatch: pytest.MonkeyPatch) -> None:
    def remarks(validity: Validity = Validity.UNKNOWN) -> str:
        verdict = by_model("rw-register").check(Evidence(history=long_history(300, "w")))
        assert verdict.validity is validity
        return " ".join(verdict_text.remarks(verdict.stats))

    assert "not a proof" not in remarks(Validity.VALID)
    monkeypatch.setattr(version_orders, "STEPS_MAX", 0)
    monkeypatch.setattr(version_orders, "STEPS_EACH", 0)
    assert "not a proof" in remarks()
    assert "It covered 0 of 302 transactions, in windows of 200" in remarks()


@pytest.mark.parametrize(("model", "write", "seen"), [("list-append", "append", [1]), ("rw-register", "w", 1)])
def test_the_partly_checked_levels_find_the_anomalies_that_define_them(model: str, write: str, seen: Any) -> None:
    def names(made: list[Txn]) -> list[str]:
        return ["".join(one.name for one in check(made, model, level).anomalies) for level in reference.PARTLY_CHECKED]

    post, effect, miss = txn(0, 0, 9, [write, "a", 1]), ["r", "b", seen], ["r", "a", None]
    reply = txn(1, 0, 9, ["r", "a", seen], [write, "b", 1])
    assert names([post, reply, txn(2, 0, 9, effect, miss)]) == ["G-monotonic", *["causality-violation"] * 2]
    assert names([post, reply, txn(2, 0, 9, miss, effect)]) == ["", *["causality-violation"] * 2]
    fork = [post, txn(1, 0, 9, [write, "b", 1]), txn(2, 0, 9, effect, miss)]
    assert names(fork) == ["", "", ""]
    assert names([*fork, txn(3, 0, 9, ["r", "a", seen], ["r", "b", None])]) == ["", "", "non-prefix-read"]


def test_a_defect_with_several_names_is_counted_once() -> None:
    made = [txn(n, 0, 9, ["w", "x", n], ["w", "y", n]) for n in (1, 2)] + [txn(3, 0, 9, ["r", "x", 1], ["r", "y", 2])]
    verdict = check(made, "rw-register", "serializable")
    assert len(verdict.stats["anomalies"]) == 2
    assert verdict_text.anomaly_count(verdict.stats, len(verdict.anomalies)) == 1


def test_an_unanswered_writer_may_have_aborted() -> None:
    made = [txn(0, 0, 9, ["append", "k", 5], ["append", "k", 6]), txn(1, 0, 9, ["append", "k", 9], ["r", "k", [5, 9]])]
    assert check(made, "list-append", "read-uncommitted").validity is Validity.INVALID
    made[0].outcome = OpType.INFO
    allowed = check(made, "list-append", "read-uncommitted")
    assert allowed.validity is Validity.VALID
    assert verdict_text.remarks(allowed.stats)[-1].startswith("Anomalies that this level allows: 1 G1c")
    assert check(made, "list-append", "read-committed").validity is Validity.INVALID


def test_all_cycles_are_counted_and_the_levels_are_named() -> None:
    pairs = [(f"a{n}", f"b{n}") for n in range(30)]
    keys = [*pairs, *((b, a) for a, b in pairs)]
    made = [txn(client, 0, 9, ["r", a, None], ["append", b, 1]) for client, (a, b) in enumerate(keys)]
    verdict = check(made, "list-append", "strong-serializable")
    assert verdict_text.anomaly_count(verdict.stats, len(verdict.anomalies)) == 30
    assert verdict_text.title(verdict.anomalies[0].name, verdict.anomalies[0].detail) == "G2-item (write skew)"
    assert verdict_text.remarks(verdict.stats) == [
        "Level checked: strict-serializable",
        "Strongest levels that hold: strong-snapshot-isolation",
        "Weakest levels that fail: repeatable-read",
    ]
    assert verdict_text.anomaly_count(check(made, "list-append", "snapshot-isolation").stats, 0) == 0
