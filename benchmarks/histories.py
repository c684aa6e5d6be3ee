"""`seatrial check` of long histories: CPU time and peak memory of the whole process, with Porcupine's beside them.

Porcupine (https://github.com/anishathalye/porcupine, v1.3.1) is the reference for registers; it is built and run where
Go is installed.  It has no model of a partition log.

    python benchmarks/histories.py [--operations 1000000] [--rounds 1]
"""

from __future__ import annotations

import argparse
import json
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from _random_histories import Mix, run_register
from seatrial.checkers.linear.columns import CAS, INFO, INITIAL, MISMATCH, READ, WRITE, Row
from seatrial.checkers.linear.refute import decide
from seatrial.checkers.linear.schedule import Limits

PORCUPINE: Final = Path(__file__).parent / "porcupine"
CLIENTS: Final = 50
KEYS: Final = 100
SEARCHED: Final = 10_000
_NAMES: Final = {READ: "read", WRITE: "write", CAS: "cas", MISMATCH: "cas"}


@dataclass(frozen=True, slots=True)
class Run:
    """What a command took, and the last line that it printed."""

    cpu_s: float
    peak_mb: float
    said: str


def run(command: Sequence[str | Path]) -> Run:
    """Carry a command out, with its memory and CPU time as the kernel counts them."""
    with tempfile.TemporaryFile() as output:
        process = subprocess.Popen(list(map(str, command)), stdout=output)
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
        output.seek(0)
        said = output.read().decode().strip()
    if process.returncode != 0:
        sys.exit(f"{command[0]} ended with {process.returncode}: {said}")
    return Run(usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024, said)


def porcupine(directory: Path) -> Path | None:
    """The program, built; None, with the reason on the console, where that cannot be."""
    if shutil.which("go") is None:
        print("Porcupine is left out: there is no Go on this machine")
        return None
    program = directory / "porcupine"
    built = subprocess.run(["go", "build", "-o", program, "."], cwd=PORCUPINE, capture_output=True, text=True)
    if built.returncode:
        print(f"Porcupine is left out: go build says {built.stderr.strip()}")
        return None
    return program


def registers(count: int, chance: random.Random) -> Iterator[dict[str, Any]]:
    """Reads, and writes of values that are all different, as clients of a correct store see them."""
    values: dict[str, int] = {}
    busy: dict[int, dict[str, Any]] = {}
    asked = 0
    while asked < count or busy:
        client = chance.randrange(CLIENTS)
        request = busy.pop(client, None)
        if request is None and asked < count:
            asked += 1
            key = f"kv.{chance.randrange(KEYS)}"
            request = {"client": client, "type": "invoke", "f": "read", "key": key}
            if chance.random() < 0.5:
                request |= {"f": "write", "value": asked}
            busy[client] = request
            yield request
        elif request is not None:
            key = request["key"]
            if request["f"] == "write":
                values[key] = request["value"]
            yield request | {"type": "ok", "value": values.get(key), "node": client % 3 + 1}


def partition_logs(count: int, chance: random.Random) -> Iterator[dict[str, Any]]:
    """Appends, and polls of one consumer a partition, which read it to its end."""
    logs: list[list[int]] = [[] for _ in range(KEYS)]
    places = [0] * KEYS
    busy: dict[int, dict[str, Any]] = {}
    for number in range(count):
        is_poll = chance.random() < 0.36
        partition = chance.randrange(KEYS)
        client = CLIENTS + partition if is_poll else chance.randrange(CLIENTS)
        if client in busy:
            yield _answered(busy.pop(client), logs, places)
        request = {"client": client, "type": "invoke", "f": "poll" if is_poll else "append", "key": f"log/{partition}"}
        busy[client] = request if is_poll else request | {"value": number}
        yield busy[client]
    for request in busy.values():
        yield _answered(request, logs, places)
    for partition in range(KEYS):
        request = {"client": CLIENTS + partition, "type": "invoke", "f": "poll", "key": f"log/{partition}"}
        yield request
        yield _answered(request, logs, places)


def _answered(request: dict[str, Any], logs: list[list[int]], places: list[int]) -> dict[str, Any]:
    partition = int(request["key"].removeprefix("log/"))
    log = logs[partition]
    if request["f"] == "append":
        log.append(request["value"])
        return request | {"type": "ok", "value": [len(log) - 1, request["value"]]}
    place, places[partition] = places[partition], len(log)
    return request | {"type": "ok", "value": [[offset, log[offset]] for offset in range(place, len(log))]}


def written(path: Path, events: Iterator[dict[str, Any]]) -> Path:
    """The events as a run records them."""
    with path.open("w") as file:
        for index, event in enumerate(events):
            told = {name: value for name, value in event.items() if value is not None}
            record = {"index": index, "time_ns": 7_875_000 + 31_000 * index, **told}
            file.write(json.dumps(record, separators=(",", ":")) + "\n")
    return path


def events_of(rows: Sequence[Row]) -> Iterator[dict[str, Any]]:
    """A searched history as a run records it, each operation with a client of its own."""
    moments = [(row.start, number, False) for number, row in enumerate(rows)]
    moments += [(row.end, number, True) for number, row in enumerate(rows) if row.status != INFO]
    for _, number, ended in sorted(moments):
        row = rows[number]
        asked: Any = None
        if row.kind in (CAS, MISMATCH):
            asked = [row.old or None, row.new if row.kind == CAS else None]
        elif row.kind == WRITE:
            asked = row.new
        event = {"client": number, "type": "invoke", "f": _NAMES[row.kind], "key": "kv.0", "value": asked}
        if ended:
            event["type"] = "fail" if row.kind == MISMATCH or row.status else "ok"
            event["error"] = "mismatch" if row.kind == MISMATCH else None
            event["value"] = row.old or None if row.kind == READ else asked
        yield event


def long_ones(directory: Path, count: int, rounds: int, reference: Path | None) -> None:
    print(f"{count:,} operations on {KEYS} keys, the whole process, the best of {rounds}")
    ours = (sys.executable, "-m", "seatrial", "check", "--model")
    for name, model, events in (("registers", "kv", registers), ("partition logs", "log", partition_logs)):
        history = written(directory / f"{model}.jsonl", events(count, random.Random(1)))
        best = min((run([*ours, model, history]) for _ in range(rounds)), key=lambda one: one.cpu_s)
        assert best.said.startswith("VALID"), best.said
        print(f"  {name:15} seatrial check  {best.cpu_s:6.1f} s of CPU, {best.peak_mb:5,.0f} MB")
        if reference is not None and model == "kv":
            theirs = min((run([reference, history]) for _ in range(rounds)), key=lambda one: one.cpu_s)
            assert theirs.said.startswith("true"), theirs.said
            print(
                f"  {'':15} Porcupine       {theirs.cpu_s:6.1f} s of CPU, {theirs.peak_mb:5,.0f} MB; "
                f"ours to theirs {best.cpu_s / theirs.cpu_s:.2f}"
            )
        history.unlink()


def searched(directory: Path, reference: Path | None) -> None:
    print(f"{SEARCHED:,} operations on one key with five values, reads, writes and compare-and-sets: the check alone")
    for clients in (3, 5, 10):
        ours = theirs = 0.0
        for seed in range(3):
            rows = run_register(SEARCHED, Mix(clients=clients, values=5, mismatches=True), seed)
            limits = Limits(configurations=2_000_000, deadline=time.monotonic() + 600, clock=time.monotonic)
            ours += min(_seconds(rows, limits) for _ in range(3))
            if reference is not None:
                history = written(directory / "searched.jsonl", events_of(rows))
                answers = [run([reference, history]).said.split() for _ in range(3)]
                assert all(answer[0] == "true" for answer in answers), answers
                theirs += min(float(answer[2]) for answer in answers)
        beside = f", Porcupine {theirs / 3 * 1e3:4.0f} ms; ours to theirs {ours / theirs:.2f}" if theirs else ""
        print(f"  {clients:2} clients: {ours / 3 * 1e3:4.0f} ms{beside}")


def _seconds(rows: Sequence[Row], limits: Limits) -> float:
    began = time.process_time()
    assert decide(rows, INITIAL, limits).linearizable
    return time.process_time() - began


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--operations", type=int, default=1_000_000, help="of each long history")
    parser.add_argument("--rounds", type=int, default=1, help="how often each is checked")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        reference = porcupine(directory)
        long_ones(directory, options.operations, options.rounds, reference)
        searched(directory, reference)


if __name__ == "__main__":
    main()
