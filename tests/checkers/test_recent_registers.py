"""Registers are judged while they are written: at once, and without keeping the run."""

from __future__ import annotations

import itertools

import pytest

from _random_histories import Mix, run_register, spoil
from histories import events_of
from seatrial.checkers.base import Evidence, Validity
from seatrial.checkers.linear.checker import Linearizability
from seatrial.checkers.linear.columns import Row
from seatrial.checkers.linear.online import KEPT, KEYS_KEPT, RecentRegisters
from seatrial.history import History, Op, OpType


def ops_of(rows: list[Row]) -> list[Op]:
    return [
        Op(index=index, time_ns=index, **event | {"type": OpType(event["type"])})
        for index, event in enumerate(events_of(rows))
    ]


@pytest.mark.parametrize("values", [None, 5])
def test_what_is_kept_does_not_grow_with_the_run_and_a_stale_read_shows_at_once(values: int | None) -> None:
    clients = 10
    recent = RecentRegisters()
    ops = ops_of(run_register(1_500, Mix(clients=clients, values=values, mismatches=True), seed=1))
    most = 0
    for op in ops:
        recent.add(op)
        if op.index % 50 == 0:
            assert recent.violation() == ""
            most = max(most, len(recent))
    assert KEPT < most < 10 * KEPT
    end = len(ops)
    for f, value, answer in (("write", 90_001, 90_001), ("write", 90_002, 90_002), ("read", None, 90_001)):
        assert recent.violation() == ""
        for kind, told in ((OpType.INVOKE, value), (OpType.OK, answer)):
            recent.add(Op(index=end, time_ns=end, client=0, type=kind, f=f, key="kv.0", value=told))
            end += 1
    assert recent.violation() == "no order of the operations allows client 0's read of 90001 on key kv.0"


def test_what_is_found_on_the_way_is_a_violation_of_the_whole() -> None:
    found = missed = 0
    for seed in range(50):
        mix = Mix(clients=5, values=None if seed % 2 else 4, unknown=0.05, failed=0.05, mismatches=seed % 3 == 0)
        rows = run_register(60, mix, seed)
        ops = ops_of(spoil(rows, seed) if seed % 4 else rows)
        recent = RecentRegisters()
        told = ""
        for op in ops:
            recent.add(op)
            told = told or (recent.violation() if op.index % 20 == 0 else "")
        told = told or recent.violation()
        is_bad = Linearizability().check(Evidence(history=History(ops))).validity is Validity.INVALID
        assert is_bad or not told, (seed, told)
        found += bool(told)
        missed += is_bad and not told
    assert found > 10
    assert missed < found / 5


def test_keys_of_long_ago_are_forgotten_but_for_a_write_that_may_still_come() -> None:
    recent, indexes = RecentRegisters(), itertools.count()

    def told(f, key, value, ending=OpType.OK):
        for kind in (OpType.INVOKE, ending):
            recent.add(Op(index=next(indexes), time_ns=0, client=0, type=kind, f=f, key=key, value=value))
        return recent.violation()

    assert not told("write", "late", 1, OpType.INFO)
    assert not any(told("write", str(key), key) for key in range(KEYS_KEPT + 50))
    assert len(recent) == KEYS_KEPT + 1
    assert not told("write", "late", 2) and not told("read", "late", 1)
    assert not told("read", "7", 7)
    assert not told("write", "7", 8)
    assert "read of 7 on key 7" in told("read", "7", 7)
