"""Measure the transaction checkers: time against length, agreement with brute force, and one whole file.

Exits with 1 if time grows faster than length, if a kind of file costs more than twice what lists of integers do, or if
a verdict is wrong. Times are CPU time, the best of three rounds.

    python benchmarks/transactions.py [--seed 0] [--only speed|agreement|planted|file|million] [--against OTHER/src]
"""

from __future__ import annotations

import argparse
import os
import random
import subprocess
import sys
import tempfile
import time
from collections import Counter
from dataclasses import replace
from itertools import product
from pathlib import Path
from typing import Final

import _planted_anomalies as planted
from _isolation_reference import LEVELS, PARTLY_CHECKED, holds, stale_history
from _random_transactions import history_of, jepsen_line, long_history, random_history
from seatrial.checkers.base import Evidence, Validity
from seatrial.checkers.registry import by_model
from seatrial.checkers.txn.checker import Transactional

MODELS: Final = {"list-append": "append", "rw-register": "w"}
SHORT, LONG = 25_000, 100_000
GROWTH_MAX: Final = 2.0  # time for each transaction of the long history, against that of the short one
RATIO_MAX: Final = 2.0  # time and memory of each kind of file, against the first kind
KINDS: Final = ("list-append", "strings", "report", "rw-register")
MILLION_MB_MAX: Final = 1000


def speed() -> bool:
    """Return whether the time grows linearly with the length of the history."""
    is_linear = True
    for model, write in MODELS.items():
        for stale in (0.0, 0.3):
            each = []
            for count in (SHORT, LONG):
                evidence = Evidence(history=long_history(count, write, stale=stale))
                times = []
                for _ in range(3):
                    began = time.process_time()
                    verdict = by_model(model).check(evidence)
                    times.append(time.process_time() - began)
                assert verdict.validity is (Validity.INVALID if stale else Validity.VALID), verdict.reason
                each.append(min(times) / count)
                print(f"  {model:11}  {count:7,} transactions, {stale:3.0%} of reads stale: {min(times):6.2f} s")
            growth = each[1] / each[0]
            is_linear &= growth <= GROWTH_MAX
            print(f"  {model:11}  time for each, long against short: {growth:.2f} (at most {GROWTH_MAX})")
    return is_linear


def agreement(histories: int, first_seed: int) -> bool:
    """Return whether no valid history is INVALID, and no invalid one passes a level that is checked exactly."""
    is_right = True
    print(f"  {'model':11}  {'level':33}  {'invalid':>7}  {'missed':>6}  false INVALID")
    for model, write in MODELS.items():
        checker = by_model(model)
        assert isinstance(checker, Transactional)
        counts: Counter[tuple[str, bool, bool]] = Counter()
        for seed in range(first_seed, first_seed + histories):
            rng = random.Random(seed)
            made = (random_history if seed % 2 else stale_history)(rng, write, transactions=rng.randint(2, 7))
            evidence = Evidence(history=history_of(made))
            for level in (*LEVELS, *PARTLY_CHECKED):
                passes = replace(checker, consistency=level).check(evidence).validity is not Validity.INVALID
                counts[level, holds(made, level), passes] += 1
        for level in (*LEVELS, *PARTLY_CHECKED):
            missed, wrong = counts[level, False, True], counts[level, True, False]
            invalid = missed + counts[level, False, False]
            print(f"  {model:11}  {level:33}  {invalid:7,}  {missed:6,}  {wrong:13,}")
            is_right &= not wrong and (not missed or level in PARTLY_CHECKED)
    return is_right


def planted_anomalies(sizes: list[int], each: int, first_seed: int) -> bool:
    """Return whether fewer than 1 % of the small anomalies in long histories are missed, and no valid one fails."""
    is_right = True
    print(f"  {'level':18}  transactions  planted  missed  valid  false INVALID  not proved  longest check")
    for level, size in product(("snapshot-isolation", "serializable"), sizes):
        counts: Counter[str] = Counter()
        longest = 0.0
        for seed in range(first_seed, first_seed + each + each // 4):
            rng, is_valid = random.Random(seed), seed >= first_seed + each
            long = planted.background(rng, size, level, keys=rng.choice((5, 20, 200)), lag=rng.choice((0, 60, 200)))
            made = planted.planted(rng, long, planted.small(rng, level, is_valid=is_valid))
            began = time.process_time()
            verdict = planted.check(made, level)
            longest = max(longest, time.process_time() - began)
            counts["wrong" if is_valid else "missed"] += is_valid is (verdict.validity is Validity.INVALID)
            counts["unproven"] += level in verdict.stats.get("unproven", ())
        print(
            f"  {level:18}  {size:12,}  {each:7,}  {counts['missed']:6,}  {each // 4:5,}  {counts['wrong']:13,}  "
            f"{counts['unproven']:10,}  {longest:11.1f} s",
            flush=True,
        )
        is_right &= not counts["wrong"] and counts["missed"] * 100 < each
    return is_right


def whole_file(count: int, against: Path | None, stale: float, form: str, rounds: int) -> bool:
    """Print the CPU time and peak memory of `seatrial check`, including startup. Return whether all kinds are close."""
    print(f"  {form}, {count:,} transactions, {stale:.1%} of reads stale")
    results = []
    for kind in KINDS:
        with tempfile.TemporaryDirectory() as directory:
            arguments = _write(Path(directory), kind, count, stale, form)
            seconds, megabytes = min(_measure(arguments, {}, bool(stale)) for _ in range(rounds))
            results.append((seconds, megabytes))
            text = f"    {kind:11} {seconds:5.2f} s ({seconds / results[0][0]:.2f} times)"
            text += f" {megabytes:4.0f} MB ({megabytes / results[0][1]:.2f} times)"
            if against:
                other = min(_measure(arguments, {"PYTHONPATH": str(against)}, bool(stale)) for _ in range(rounds))
                text += f", against {other[0]:.2f} s and {other[1]:.0f} MB"
            print(text, flush=True)
    return all(max(figures) <= RATIO_MAX * figures[0] for figures in zip(*results, strict=True))


def million() -> bool:
    """Return whether the check of a million transactions on registers fits in 1 GB."""
    with tempfile.TemporaryDirectory() as directory:
        seconds, megabytes = _measure(_write(Path(directory), "rw-register", 1_000_000, 0.0, "json"), {}, False)
    print(f"  rw-register, 1,000,000 transactions: {seconds:.1f} s, {megabytes:.0f} MB (at most {MILLION_MB_MAX})")
    return megabytes <= MILLION_MB_MAX


def _write(directory: Path, kind: str, count: int, stale: float, form: str) -> list[str]:
    """Write a history as Jepsen does, and return the arguments that check it."""
    model = kind if kind in MODELS else "list-append"
    if (writer := os.fork()) == 0:  # a child inherits the peak memory of this process, which must stay small
        with (directory / form).open("w") as file:
            for op in long_history(count, MODELS[model], stale=stale):
                steps = [[f, key, _as_text(value)] for f, key, value in op.value] if kind == "strings" else op.value
                file.write(jepsen_line(replace(op, value=steps), form))
        os._exit(0)
    os.waitpid(writer, 0)
    report = ["--report", str(directory / "report.html")] if kind == "report" else []
    return [str(directory / form), "--model", model, *report]


def _as_text(value: int | list[int] | None) -> str | list[str] | None:
    if value is None:
        return None
    return [f"v-{one}" for one in value] if isinstance(value, list) else f"v-{value}"


def _measure(arguments: list[str], environment: dict[str, str], is_invalid: bool) -> tuple[float, float]:
    command = [sys.executable, "-m", "seatrial", "check", *arguments]
    with subprocess.Popen(command, env=os.environ | environment, stdout=subprocess.DEVNULL) as process:
        _, status, usage = os.wait4(process.pid, 0)
    assert os.waitstatus_to_exitcode(status) == is_invalid, f"{command} ended with wait status {status}"
    return usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1000


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--histories", type=int, default=5_000, help="how many to compare with brute force")
    parser.add_argument("--seed", type=int, default=0, help="the seed of the first history")
    parser.add_argument("--transactions", type=int, default=LONG, help="the length of the file")
    parser.add_argument("--forms", nargs="+", choices=("json", "edn"), default=["json", "edn"])
    parser.add_argument("--stale", nargs="+", type=float, default=[0.0, 0.001], help="the shares of stale reads")
    parser.add_argument("--rounds", type=int, default=3, help="how often each file is checked")
    parser.add_argument("--against", type=Path, help="the src directory of another version, which checks the same file")
    parser.add_argument("--only", choices=("speed", "agreement", "planted", "file", "million"))
    parser.add_argument("--planted", type=int, default=100, help="how many anomalies to plant at each size and level")
    parser.add_argument("--sizes", type=int, nargs="+", default=[200, 1_000, 5_000], help="the lengths to plant in")
    options = parser.parse_args()
    is_cheap = options.only not in (None, "million") or million()
    if options.only in (None, "file"):
        for stale, form in product(options.stale, options.forms):
            is_cheap &= whole_file(options.transactions, options.against, stale, form, options.rounds)
    is_linear = options.only not in (None, "speed") or speed()
    is_right = options.only not in (None, "agreement") or agreement(options.histories, options.seed)
    if options.only in (None, "planted"):
        is_right &= planted_anomalies(options.sizes, options.planted, options.seed)
    return 0 if is_cheap and is_linear and is_right else 1


if __name__ == "__main__":
    sys.exit(main())
