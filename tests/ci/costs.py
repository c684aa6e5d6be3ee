"""Reads costs.json, which has the CPU time of each costly test, in seconds.

`python -m tests.ci.costs` adds the tests that have passed in the last run, and drops those whose function is gone.
"""

import json
import re
from pathlib import Path

from tests.ci.journal import LAST_RUN, Journal, Outcome
from tests.ci.long_runs import ROOT

TABLE = Path(__file__).with_name("costs.json")
UNKNOWN_S = 5.0  # a little more than the mean


def read_costs() -> dict[str, float]:
    return json.loads(TABLE.read_text())


def exists(test: str) -> bool:
    file, *_, function = test.partition("[")[0].split("::")
    return (ROOT / file).exists() and bool(re.search(rf"def {function}\b", (ROOT / file).read_text()))


def record_costs(journal: Journal) -> None:
    costs = read_costs()
    costly = {test for queue in journal.queues() for test in queue.costly_tests}
    for test, result in journal.results().items():
        if test in costly and result.outcome == Outcome.PASSED:
            costs[test] = round(result.cpu_s, 1)
    kept = {test: cpu_s for test, cpu_s in costs.items() if exists(test)}
    TABLE.write_text(json.dumps(kept, indent=0, sort_keys=True) + "\n")


if __name__ == "__main__":
    record_costs(LAST_RUN)
