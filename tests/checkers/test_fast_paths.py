"""Each fast path gives the verdict of the general path, on generated files with awkward keys and values."""

import gzip
import json
import os
import re
import subprocess
import sys
from dataclasses import replace
from random import Random

import msgspec
import pytest
from tests.checkers.references import logs, registers
from tests.checkers.references.calls import evidence_of

from _isolation_reference import stale_history
from _random_transactions import history_of, jepsen_line, long_history, random_history
from seatrial.checkers.base import Evidence, Validity
from seatrial.checkers.check_file import judge, judge_suspects
from seatrial.checkers.formats import edn, loader
from seatrial.checkers.formats.edn_tokens import as_json
from seatrial.checkers.formats.fast_jsonl import PlainOps
from seatrial.checkers.linear.checker import Linearizability
from seatrial.checkers.registry import MODELS
from seatrial.checkers.txn.levels import LEVELS
from seatrial.cli.check_command import check_command
from seatrial.history import to_json

CASES = [40, pytest.param(int(os.environ.get("SEATRIAL_CASES", "300")), marks=pytest.mark.full, id="long")]
WRITES = {"list-append": "append", "rw-register": "w"}
AWKWARD = ["vanilla", "vanulla", "nil", "null", "a nil", "a, :b c", "a,b", "a b", "},", "]", 'q"q', "\\", "é", "", "1"]
AWKWARD += ["#jepsen.history.Op{", "a/b.c", "k" * 70, "a+b", "; no", "\x01", 0, 1, 12, -1, -2, 2**63, 2**63 - 1]
COUNTS = {"anomalies": 0, "consequences": 0}  # these depend on which of several equally short cycles is found


@pytest.fixture(autouse=True)
def no_thresholds(monkeypatch):
    for name in ("SUSPECTS_BYTES_MIN", "LOG_BYTES_MIN", "INCOMPLETE_MIN"):
        monkeypatch.setattr(loader, name, 0)


def as_edn(value):
    if isinstance(value, dict):
        return "{" + ", ".join(f":{name} {as_edn(one)}" for name, one in value.items()) + "}"
    if isinstance(value, list):
        return "[" + " ".join(map(as_edn, value)) + "]"
    if isinstance(value, str) and re.fullmatch(r"[\w/.+]+", value):
        return f":{value}"
    return "nil" if value is None else json.dumps(value, ensure_ascii=False)


def save(path, records, rng):
    line = rng.choice((json.dumps, as_edn, lambda record: "#jepsen.history.Op" + as_edn(record)))
    end = rng.choice(("\n", "\r\n"))
    text = rng.choice((end.join(map(line, records)), "[" + f",{end}".join(map(line, records)) + "]"))
    path.write_bytes(rng.choice((bytes, gzip.compress))(text.encode(rng.choice(("utf-8", "utf-8-sig", "utf-16")))))
    return path


def renaming(rng):
    """Return a function that gives each key or value its own awkward name."""
    unused, names = rng.sample(AWKWARD, rng.choice((2, 12))), {None: None}

    def rename(value):
        if isinstance(value, list):
            return [*map(rename, value)]
        if value not in names:
            names[value] = unused.pop() if unused else 100 + len(names)
        return names[value]

    return rename


def transaction_records(rng, write):
    made = rng.choice((random_history, stale_history))(rng, write, transactions=rng.randint(2, 10))
    key, value = renaming(rng), renaming(rng)
    events = [(op.type, op.client, [[f, key(k), value(v)] for f, k, v in op.value]) for op in history_of(made)]
    if rng.random() < 0.1:
        rng.choice(events)[2][0][rng.randrange(3)] = rng.choice(("w", "append", None, 1.5, 1))
    events += [(kind, 9, [[write, "other", number]]) for number in range(12) for kind in ("invoke", "ok")]
    return [{"type": str(kind), "f": "txn", "process": client, "value": steps} for kind, client, steps in events]


@pytest.mark.full
@pytest.mark.parametrize("cases", CASES)
@pytest.mark.parametrize("model", WRITES)
@pytest.mark.sampled(2)
def test_transactions(model, cases, tmp_path):
    decided = []
    for seed in range(cases):
        rng = Random(seed)
        path = save(tmp_path / "history", transaction_records(rng, WRITES[model]), rng)
        options = {"consistency": rng.choice((None, rng.choice(LEVELS))), "durability": rng.random() < 0.5}
        if result := judge_suspects(path, model, **options):
            stored, quick = result
            full = judge(loader.load(path, {"txn"}), model, **options)
            assert (quick.validity, quick.examined) == (full.validity, full.examined), seed
            assert len({one.stats.get("anomalies", {}).get("lost-write") for one in (quick, full)}) == 1, seed
            assert not stored.whole.is_complete or quick.stats | COUNTS == full.stats | COUNTS, seed
            decided.append(quick.validity)
    assert min(map(decided.count, (Validity.VALID, Validity.INVALID))) > cases / 10


@pytest.mark.parametrize("cases", CASES)
def test_the_search_for_a_serial_order_of_many_clients(cases, tmp_path):
    path = tmp_path / "history"
    for seed in range(cases // 10):
        history = long_history(60, "w", seed=seed, clients=3 + seed % 20, stale=0.05)
        path.write_text("".join(jepsen_line(op, "json") for op in history))
        suspects = loader.load_suspects(path, "rw-register")
        is_valid = MODELS["rw-register"].checker().check(Evidence(history=history)).validity is Validity.VALID
        assert bool(suspects and suspects.whole.is_complete) == is_valid, seed


@pytest.mark.full
@pytest.mark.parametrize("cases", CASES)
@pytest.mark.parametrize("model", ["kv", "sessions", "log"])
@pytest.mark.sampled(2)
def test_registers_and_logs(model, cases, tmp_path):
    path, plain = tmp_path / "history", 0
    for seed in range(cases):
        rng = Random(seed)
        key, value = renaming(rng), renaming(rng)
        history = evidence_of((registers.MODELS | logs.MODELS)[model].generate(rng)).history
        ops = [
            replace(op, key=str(key(op.key)), value=op.value if model == "log" else value(op.value)) for op in history
        ]
        path.write_text("".join(to_json(op) + "\n" for op in ops))
        stored = loader.load(path, MODELS[model].operations)
        plain += isinstance(stored.ops, PlainOps)
        general = loader.load(save(tmp_path / "other", [json.loads(to_json(op)) for op in ops], rng))
        quick, full = judge(stored, model), judge(general, model)
        assert quick.validity is full.validity, seed
        assert {one.name for one in quick.anomalies} == {one.name for one in full.anomalies}, seed
        if model == "kv":
            verdicts = [Linearizability(numpy_from=least).check(Evidence(history=history)) for least in (0, None)]
            assert verdicts[0].validity is verdicts[1].validity, seed
    assert plain > cases / 10


@pytest.mark.parametrize("cases", CASES)
def test_both_shortcuts_for_edn_agree_with_its_parser(cases):
    tokens = [*map(as_edn, AWKWARD), "nil", "nil", "nils", ":a:b", ":a(1)", ":", "[nil]", "{:a 1}", "1.5", '"', "true"]
    rng, translated = Random(0), 0
    for _ in range(10 * cases):
        inside = "".join(rng.choice(tokens) + rng.choice((" ", " ", ", ", ",", "", "\t")) for _ in range(2))
        line = f"{{:type :ok, :value [{inside}{rng.choice(tokens)}]}}"
        try:
            expected = edn.decode(" " + line)[0]  # The space selects the parser.
            assert edn.decode(line)[0] == expected, line
        except ValueError:
            expected = None
        try:
            record = msgspec.json.decode(as_json(line.encode() + b"\n"))
        except msgspec.DecodeError:
            continue
        assert record == expected, line
        translated += 1
    assert translated > cases


@pytest.fixture
def long_file(tmp_path):
    lines = [jepsen_line(op, "edn") for op in long_history(1000, "append", stale=0.005)]
    lines.insert(9, "{:type :info, :f :start-partition, :process :nemesis, :time 1400000}\n")
    (tmp_path / "history.edn").write_text("".join(lines))
    return tmp_path / "history.edn"


@pytest.mark.full
def test_the_report_of_a_long_history_has_its_anomalies_and_faults(long_file, monkeypatch):
    monkeypatch.setattr(loader, "SHOWN_MAX", 50)
    page = long_file.with_name("report.html")
    assert check_command(long_file, model="list-append", report=page, json=False) == 1
    for text in ("G-single", "partition", "an even sample of the others"):
        assert text in page.read_text()


@pytest.mark.full
@pytest.mark.parametrize("megabytes", [70, 100, 130, 230])
@pytest.mark.sampled(1)
def test_a_lack_of_memory_is_never_invalid(long_file, megabytes):
    command = [sys.executable, "-m", "seatrial", "check", long_file, "--model=list-append", "--consistency=PL-1"]
    limited = ["sh", "-c", f'ulimit -v {megabytes}000 && exec "$@"', "sh", *command]
    done = subprocess.run(limited, capture_output=True, text=True)
    assert done.returncode in (0, 2), done.stderr
