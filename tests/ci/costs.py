"""Reads costs.json, which has the CPU time and the wall time of each costly test, in seconds.

`python -m tests.ci.costs` adds the tests that have passed in the last run, and drops those whose function is gone.
"""

import json
import re
from pathlib import Path
from typing import NamedTuple

from tests.ci.journal import LAST_RUN, Journal, Outcome
from tests.ci.long_runs import ROOT

TABLE = Path(__file__).with_name("costs.json")


class Cost(NamedTuple):
    cpu_s: float
    wall_s: float


UNKNOWN = Cost(cpu_s=5, wall_s=10)


def read_costs() -> dict[str, Cost]:
    return {test: Cost(*cost) for test, cost in json.loads(TABLE.read_text()).items()}


def exists(test: str) -> bool:
    file, *_, function = test.partition("[")[0].split("::")
    return (ROOT / file).exists() and bool(re.search(rf"def {function}\b", (ROOT / file).read_text()))


def record_costs(journal: Journal) -> None:
    costs = read_costs()
    costly = {test for queue in journal.queues() for test in queue.costly_tests}
    for test, result in journal.results().items():
        if test in costly and result.outcome == Outcome.PASSED:
            costs[test] = Cost(round(result.cpu_s, 1), round(result.wall_s, 1))
    lines = [f"{json.dumps(test)}: {json.dumps(cost)}" for test, cost in sorted(costs.items()) if exists(test)]
    TABLE.write_text("{\n" + ",\n".join(lines) + "\n}\n")


if __name__ == "__main__":
    record_costs(LAST_RUN)
