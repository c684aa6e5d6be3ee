"""What the checkers of transactions can do: time against length, and agreement with a search over all orders.

Exits with 1 where time grows faster than length, or where a verdict is wrong.  Times are CPU time of this process, from
history to verdict, the best of three rounds.

    python benchmarks/transactions.py [--histories 20000] [--seed 0]
"""

from __future__ import annotations

import argparse
import random
import sys
import time
from collections import Counter
from dataclasses import replace
from typing import Final

from _random_transactions import (
    SERIALIZABLE,
    SESSION,
    SNAPSHOT,
    STRICT,
    STRONG_SNAPSHOT,
    history_of,
    is_explained,
    long_history,
    random_history,
)
from seatrial.checkers.base import Evidence, Validity
from seatrial.checkers.registry import by_model
from seatrial.checkers.txn.checker import Transactional

MODELS: Final = {"list-append": "append", "rw-register": "w"}
SHORT, LONG = 25_000, 100_000
GROWTH_MAX: Final = 2.0  # time for each transaction of the long history, against that of the short one


def speed() -> bool:
    """Whether time grows with length and no faster."""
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
    """Whether no sound history is accused, and no list that is not serializable passes."""
    is_right = True
    for model, write in MODELS.items():
        counts: Counter[tuple[str, str]] = Counter()
        for seed in range(first_seed, first_seed + histories):
            rng = random.Random(seed)
            made = random_history(rng, write, transactions=rng.randint(2, 5))
            evidence = Evidence(history=history_of(made))
            for level in (SERIALIZABLE, SESSION, STRICT, SNAPSHOT, STRONG_SNAPSHOT):
                checker = by_model(model)
                assert isinstance(checker, Transactional)
                validity = replace(checker, consistency=level).check(evidence).validity
                is_sound = is_explained(made, level)
                if is_sound and validity is Validity.INVALID:
                    counts[level, "accused wrongly"] += 1
                elif not is_sound:
                    counts[level, "missed" if validity is Validity.VALID else "found"] += 1
        for (level, what), count in sorted(counts.items()):
            print(f"  {model:11}  {level:27}  {what:15}  {count:7,}")
            is_exact = model == "list-append" and "serializable" in level
            is_right &= what == "found" or (what == "missed" and not is_exact)
    return is_right


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--histories", type=int, default=20_000, help="how many to compare with the search")
    parser.add_argument("--seed", type=int, default=0, help="of the first of them")
    options = parser.parse_args()
    is_linear = speed()
    is_right = agreement(options.histories, options.seed)
    return 0 if is_linear and is_right else 1


if __name__ == "__main__":
    sys.exit(main())
