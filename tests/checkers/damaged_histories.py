"""Fuzzes `seatrial check` with damaged history files in every format. It must answer each without a traceback.

python tests/checkers/damaged_histories.py [--inputs 100000] [--seed 0]
"""

from __future__ import annotations

import argparse
import contextlib
import gzip
import io
import json
import random
import re
import tempfile
from pathlib import Path

from seatrial.checkers.registry import MODELS
from seatrial.cli.check_command import check_command

WORKLOADS = {
    "kv": [("write", 1, 1), ("cas", [1, 2], [1, 2]), ("read", None, 2), ("read", None, 1)],
    "string-kv": [("put", "a", "a"), ("append", "b", "b"), ("get", None, "ab")],
    "set-full": [("add", 1, 1), ("add", 2, 2), ("read", None, [1])],
    "counter": [("add", 1, 1), ("add", 2, 2), ("read", None, 3)],
    "bank": [("read", None, {"0": 1, "1": 2}), ("read", None, {"0": 1, "1": 1})],
    "log": [("append", 5, [0, 5]), ("poll", None, [[0, 5]]), ("final-read", None, [])],
    "list-append": [("txn", [["append", "x", 1]], [["append", "x", 1]]), ("txn", [["r", "x", None]], [["r", "x", []]])],
    "rw-register": [("txn", [["w", "x", 1]], [["w", "x", 1]]), ("txn", [["r", "x", None]], [["r", "x", 1]])],
}
WORKLOADS["multi-register"] = WORKLOADS["rw-register"]
PIECES = [
    *'"{}[](),;:#\\^\n\r\t \0',
    *("null", "nil", "true", "[]", "{}", "[[]]", "-1", "1.5", "1e999", '"1e9999999999"', "NaN", "#_", '#"\\d"', "é"),
    *("9" * 30, "9" * 4300, "9" * 5000, "[" * 3000, '"\\ud800"', '"a\\nVALID"', '"nemesis"', '"info"', '"fail"'),
]


def sample(rng: random.Random, model: str) -> str:
    """Return a small history for the model in a random format."""
    rows, whole = [], []
    for client, (f, asked, told) in enumerate(WORKLOADS[model]):
        common = {"f": f, "process": client, "key": "k"}
        whole.append({**common, "value": asked, "output": told, "call": 2 * client, "return": 2 * client + 1})
        for kind, value in (("invoke", asked), ("ok", told)):
            rows.append({"type": kind, **common, "value": value, "time": 10 * len(rows), "index": len(rows)})
    rows = whole if rng.random() < 0.2 else rows
    form = rng.choice(("jsonl", "json", "edn", "csv", "log"))
    if form == "csv":
        cells = [['"{}"'.format(json.dumps(one).replace('"', '""')) for one in row.values()] for row in rows]
        return "\n".join(",".join(row) for row in [rows[0], *cells])
    if form == "log":
        return "\n".join(f"{one['process']} :{one.get('type')} :{one['f']} {json.dumps(one['value'])}" for one in rows)
    text = json.dumps(rows, indent=1) if form == "json" else "".join(json.dumps(row) + "\n" for row in rows)
    return re.sub(r'"([\w-]+)":?', r":\1", text).replace("null", "nil") if form == "edn" else text


def damaged(rng: random.Random, text: str) -> bytes:
    tokens = re.findall(r'"\w+"|\w+|.', text, re.DOTALL)
    for _ in range(rng.randint(1, 3)):
        values = [at for at, token in enumerate(tokens) if token.strip('"').isalnum()]
        at = rng.choice(values) if values and rng.random() < 0.7 else rng.randrange(len(tokens))
        tokens[at : at + rng.choice((0, 1, 1, 1, 5))] = [rng.choice(rng.choice((PIECES, tokens)))]
    data = "".join(tokens).encode(rng.choice(["utf-8"] * 9 + ["utf-16"]))
    data = gzip.compress(data) if rng.random() < 0.05 else data
    return data[: rng.randrange(len(data))] if rng.random() < 0.05 else data


def fuzz(seeds: range, directory: Path) -> set[int]:
    """Check one damaged file for each seed, and return the exit statuses that occurred."""
    statuses = set()
    for seed in seeds:
        rng = random.Random(seed)
        model = rng.choice([*WORKLOADS])
        path = directory / "history"
        path.write_bytes(damaged(rng, sample(rng, model)))
        model = rng.choice([*MODELS]) if rng.random() < 0.1 else model
        output = io.TextIOWrapper(io.BytesIO(), encoding="utf-8", write_through=True)
        try:
            with contextlib.redirect_stdout(output), contextlib.redirect_stderr(output):
                statuses.add(check_command(path, model=model, json=False, durability=seed % 5 == 0, verbose=True))
            text = output.buffer.getvalue().decode()
            assert "Traceback" not in text, text
            assert len(re.findall(r"^(VALID|INVALID|UNKNOWN)", text, re.MULTILINE)) <= 1, text
        except Exception as error:
            error.add_note(f"seed {seed}, model {model}")
            raise
    return statuses


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--inputs", type=int, default=100_000)
    parser.add_argument("--seed", type=int, default=0)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch:
        fuzz(range(options.seed, options.seed + options.inputs), Path(scratch))
    print(f"{options.inputs:,} damaged histories were checked or rejected without a traceback")
