"""The fast pass over files of transactions gives the results of the general reader and checker."""

from __future__ import annotations

import gzip
import io
import json
import random
import threading
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from _isolation_reference import stale_history
from _random_transactions import history_of, jepsen_line, long_history, random_history
from seatrial.checkers.base import Validity
from seatrial.checkers.check_file import judge
from seatrial.checkers.formats import loader
from seatrial.checkers.formats.loader import load, load_suspects
from seatrial.checkers.formats.records import read_records
from seatrial.checkers.txn.levels import LEVELS
from seatrial.cli import check_progress
from seatrial.history import History, OpType

COUNTS = {"anomalies": 0, "consequences": 0}  # these depend on which of several equally short cycles is found


@pytest.fixture(autouse=True)
def small_files_too(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(loader, "SUSPECTS_BYTES_MIN", 0)


def write(path: Path, history: History, form: str) -> Path:
    path.write_text("".join(jepsen_line(op, form) for op in history))
    return path


def transactions(path: Path, *values: list[Any], separator: str = ",") -> Path:
    events = [(kind, value) for value in values for kind in ("invoke", "ok")]
    records = ({"type": t, "f": "txn", "client": 0, "time_ns": n, "value": v} for n, (t, v) in enumerate(events))
    path.write_text("".join(json.dumps(record, separators=(separator, ":")) + "\n" for record in records))
    return path


def compare_small(seeds: range, path: Path) -> int:
    """Compare the verdicts on the suspects and on all transactions, and return how often some were left out."""
    shortened = 0
    for seed in seeds:
        rng = random.Random(seed)
        made = rng.choice((random_history, stale_history))(rng, "append", transactions=rng.randint(2, 12))
        write(path, history_of(made), rng.choice(("json", "edn")))
        if (suspects := load_suspects(path)) is not None:
            options = {"consistency": rng.choice((*LEVELS, "prefix", "causal-cerone")), "durability": seed % 2 == 0}
            quick, full = (judge(one, "list-append", **options) for one in (suspects, load(path, {"txn"})))
            assert (quick.validity, quick.examined) == (full.validity, full.examined), seed
            assert quick.stats | COUNTS == full.stats | COUNTS, seed
            shortened += len(suspects.ops) < 2 * len(made)
    return shortened


@pytest.mark.full
def test_the_suspects_give_the_verdict_of_the_whole_history(tmp_path: Path) -> None:
    assert compare_small(range(150), tmp_path / "history") > 50


@pytest.mark.full
@pytest.mark.parametrize(("stale", "validity"), [(0.0, Validity.VALID), (0.01, Validity.INVALID)])
@pytest.mark.parametrize("form", ["json", "edn"])
@pytest.mark.sampled(2)
def test_most_of_a_long_history_is_left_out(stale: float, validity: Validity, form: str, tmp_path: Path) -> None:
    path = write(tmp_path / "history", long_history(600, "append", stale=stale), form)
    lines = path.read_text().splitlines()
    if form == "edn":
        lines[9:9] = ['{:type :info, :f :kill, :process :nemesis, :value {"n1" #{:a}}}', ""]
        lines[20] = f'#jepsen.history.Op{lines[20][:-1]}, :error [:slow "a :r b"]}}'
    path.write_bytes(gzip.compress(("\n".join(lines) if form == "edn" else "[" + ",\n".join(lines) + "]").encode()))
    suspects = load_suspects(path)
    assert suspects is not None and len(suspects.ops) < 300
    quick, full = judge(suspects, "list-append"), judge(load(path), "list-append")
    assert quick.validity is validity
    assert (quick.stats, quick.examined) == (full.stats, full.examined)
    assert {(one.name, one.ops) for one in quick.anomalies} == {(one.name, one.ops) for one in full.anomalies}


@pytest.mark.parametrize("damage", ["aborted", "unanswered", "lost", "reversed", "repeated", "invented", "shortened"])
def test_a_key_with_wrong_reads_is_examined_whole(damage: str, tmp_path: Path) -> None:
    ops = [*long_history(120, "append", clients=3)]
    name = "append" if damage in ("aborted", "unanswered") else "r"
    op = next(
        op
        for op in ops[100 if name == "r" else 0 :]
        if op.type is OpType.OK and [step[0] for step in op.value] == [name]
    )
    if name == "append":
        ops[op.index] = replace(op, type=OpType.FAIL if damage == "aborted" else OpType.INFO)
    else:
        read = op.value[0][2]
        wrong = {"lost": read[1:], "reversed": read[::-1], "repeated": read * 2, "invented": [*read, 9999]}
        op.value[0][2] = wrong.get(damage, [*read[:-1], read[-1] // 10])
    path = write(tmp_path / "history", History(ops), "json")
    suspects = load_suspects(path)
    assert suspects is not None and suspects.whole is not None
    assert len(suspects.whole.irregular_keys) == (damage != "unanswered")
    quick, full = judge(suspects, "list-append"), judge(load(path), "list-append")
    assert quick.validity is (Validity.VALID if damage == "unanswered" else Validity.INVALID)
    assert (quick.stats, quick.examined) == (full.stats, full.examined)


def test_a_long_check_draws_a_bar_on_a_terminal_and_erases_it(monkeypatch: pytest.MonkeyPatch) -> None:
    drawn = threading.Event()

    class Terminal(io.StringIO):
        def isatty(self) -> bool:
            return True

        def flush(self) -> None:
            drawn.set()

    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr("sys.stderr", terminal := Terminal())
    monkeypatch.setattr(check_progress, "DELAY_S", 0)
    with check_progress.progress_bar():
        assert drawn.wait(30)
    assert "checking, " in terminal.getvalue() and terminal.getvalue().endswith("\x1b[2K")


@pytest.mark.parametrize("read", [[1.5], ["1"], [[1]], "1", 1, {}, [True]])
def test_a_read_that_only_resembles_the_list_is_left_to_the_general_reader(read: Any, tmp_path: Path) -> None:
    writes = [["append", "x", 1], ["append", "x", 2]]
    assert load_suspects(transactions(tmp_path / "good", writes, [["r", "x", [1, 2]]]))
    assert load_suspects(transactions(tmp_path / "bad", writes, [["r", "x", read]])) is None


@pytest.mark.parametrize("separator", [",", ", "])
@pytest.mark.parametrize("last", [[1, 2], ["1"], [[1]], 1.5])
def test_reads_that_share_one_list_keep_their_values(separator: str, last: Any, tmp_path: Path) -> None:
    reads = [[], [1], [1, 23], [1, 2], [12], [1, 23, 4], [1], None, 7, [], [1, 23], last]
    values = [[["r", "x", read], ["r", 1, read]] for read in reads]
    ops = read_records(transactions(tmp_path / "history", *values, separator=separator)).ops
    assert [op.value for op in ops[::2]] == values
