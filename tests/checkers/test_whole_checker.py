"""The checker as a whole agrees with the textbook search: random histories of every model, several keys at a time.

SEATRIAL_HISTORIES=200000 pytest -o timeout=0 tests/checkers/test_whole_checker.py  # so many, not 400
"""

from __future__ import annotations

import os
import random
from collections import Counter
from dataclasses import replace
from pathlib import Path

import pytest

from _random_histories import Mix, run_register, spoil
from _reference_search import is_linearizable
from seatrial.checkers.base import Evidence, Validity, run_checkers
from seatrial.checkers.check_file import judge
from seatrial.checkers.formats.loader import load
from seatrial.checkers.linear.columns import CAS, FAIL, INFO, INITIAL, MISMATCH, NEVER, OK, READ, WRITE, Row
from seatrial.checkers.registry import by_model
from seatrial.history import History, Op, OpType, to_json

HISTORIES = int(os.environ.get("SEATRIAL_HISTORIES", "400"))
LAST = 1_000  # a time after all others
OUTCOMES = {OK: OpType.OK, FAIL: OpType.FAIL}
# What each model's clients do: of `kv` with locks, taken by a compare-and-set from nothing and let go by a delete.
MIXES = {
    "register": Mix(reads=0.5, writes=0.5),
    "cas-register": Mix(reads=0.3, writes=0.3, deletes=0.2),
    "kv": Mix(reads=0.2, writes=0.3, deletes=0.5),
}


def rows_of_one_key(model: str, chance: random.Random) -> list[Row]:
    """A few operations on one register, good or spoilt; pending ones, repeated values and refusals among them."""
    mix = replace(
        MIXES[model],
        clients=chance.randint(1, 5),
        unknown=chance.choice((0.0, 0.1, 0.4)),
        failed=chance.choice((0.0, 0.1)),
        values=chance.choice((None, 1, 2, 3)),
        mismatches=chance.random() < 0.4,
    )
    rows = run_register(chance.randint(1, 10), mix, chance.randrange(1 << 40))
    return spoil(rows, chance.randrange(1 << 40), chance.randint(1, 3)) if chance.random() < 0.7 else rows


def events_of(row: Row, model: str, key: str, client: int) -> list[tuple[int, Op]]:
    """A row as its client wrote it down, with the times at which it did."""

    def event(time: int, kind: OpType, value: object, error: str | None = None) -> tuple[int, Op]:
        return time, Op(index=0, time_ns=0, client=client, type=kind, f=f, key=key, value=value, error=error)

    f = {READ: "read", WRITE: "write", CAS: "cas", MISMATCH: "cas"}[row.kind]
    old, new = (None if value == INITIAL else value for value in (row.old, row.new))
    asked: object = {READ: None, WRITE: new, CAS: [old, new], MISMATCH: [old, "other"]}[row.kind]
    if model == "kv" and row.kind == WRITE and row.new == INITIAL:
        f, asked = "delete", None
    events = [event(row.start, OpType.INVOKE, asked)]
    if row.kind == MISMATCH:
        events.append(event(row.end, OpType.FAIL, asked, "mismatch"))
    elif row.status != INFO:
        events.append(event(row.end, OUTCOMES[row.status], old if row.kind == READ else asked))
    return events


@pytest.mark.full
@pytest.mark.slow
@pytest.mark.parametrize("model", MIXES)
def test_every_model_agrees_with_the_reference_on_every_key(model: str, tmp_path: Path) -> None:
    invalid = 0
    for seed in range(HISTORIES // len(MIXES)):
        chance = random.Random(f"{model} {seed}")
        keys = {f"k{number}": rows_of_one_key(model, chance) for number in range(chance.choice((1, 1, 2)))}
        events = [
            event
            for place, (key, rows) in enumerate(keys.items())
            for client, row in enumerate(rows)
            for event in events_of(row, model, key, 100 * place + client)
        ]
        events.sort(key=lambda event: event[0])
        ops = [replace(op, index=index, time_ns=index) for index, (_, op) in enumerate(events)]
        if seed % 2:
            (verdict,) = run_checkers([by_model(model)], Evidence(history=History(ops)))
        else:  # written down, with the lines in any order
            chance.shuffle(ops)
            (tmp_path / "history.jsonl").write_text("\n".join(map(to_json, ops)))
            verdict = judge(load(tmp_path / "history.jsonl"), model)
        wrong = {key for key, rows in keys.items() if not is_linearizable(rows, INITIAL)}
        expected = Validity.INVALID if wrong else Validity.VALID
        nothing = verdict.reason.startswith("nothing to check")  # no read has an answer, or no write has a value
        assert verdict.validity is expected or nothing, f"seed {seed}: {verdict.reason}"
        assert {anomaly.key for anomaly in verdict.anomalies} == wrong or nothing, f"seed {seed}"
        invalid += bool(wrong)
    assert invalid > HISTORIES // len(MIXES) // 10


@pytest.mark.slow
@pytest.mark.full
def test_less_told_never_accuses_what_is_right(tmp_path: Path) -> None:
    """A clock that ticks seldom, and clients that share a number: VALID or UNKNOWN, and INVALID only where it is."""
    seen: Counter[tuple[bool, str]] = Counter()
    for seed in range(HISTORIES):
        chance = random.Random(f"less told {seed}")
        rows = rows_of_one_key("kv", chance)
        clients, tick = chance.choice((1, 2, 100)), chance.choice((1, 2, 5))
        events = [event for number, row in enumerate(rows) for event in events_of(row, "kv", "k", number % clients)]
        if clients < len(rows):  # else a request without an answer would count as given up
            asked = [
                events_of(row, "kv", "k", number % clients)[0][1] for number, row in enumerate(rows) if row.end == NEVER
            ]
            events += [(LAST, replace(op, type=OpType.INFO)) for op in asked]
        ops = [replace(op, index=0, time_ns=time // tick) for time, op in sorted(events, key=lambda event: event[0])]
        (tmp_path / "history.jsonl").write_text("\n".join(map(to_json, ops)))
        validity = judge(load(tmp_path / "history.jsonl"), "kv").validity.name
        right = is_linearizable(rows, INITIAL)
        assert not (right and validity == "INVALID"), f"seed {seed}"
        seen[right, validity] += 1
    assert seen[True, "VALID"] > seen[True, "UNKNOWN"] > 0
    assert seen[False, "INVALID"] > seen[False, "VALID"]
