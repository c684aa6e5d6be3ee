"""The CPU time that the judge adds to the checkers of a history, for a sound run of three nodes with two kills.

The figure to compare is its ratio to one pass over the history, which the host's load changes in the same way.
Usage: python benchmarks/judge.py [--operations 100000]
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial

from seatrial.checkers.base import Evidence
from seatrial.harness.trial.judge.checking import Checks, judge
from seatrial.harness.trial.judge.run_record import Observations, RunRecord
from seatrial.harness.trial.judge.verdict import claims_of
from seatrial.harness.trial.settings.model import Trial
from seatrial.history import FaultEvent, History, Op, OpType

DURATION_NS = 20_000_000_000
KEYS = 200


def record_of(operations: int) -> RunRecord:
    """Return a run in which each write is followed by a read of its key."""
    history = History()
    for number in range(operations):
        f, value, key = ("write", "read")[number % 2], number // 2, f"kv.{number // 2 % KEYS}"
        time_ns = number * DURATION_NS // operations
        op = partial(Op, client=number % 5, f=f, key=key, node=1 + number % 3)
        sent = value if f == "write" else None
        history.append(op(index=len(history), time_ns=time_ns, type=OpType.INVOKE, value=sent))
        history.append(op(index=len(history), time_ns=time_ns + 1000, type=OpType.OK, value=value))
    faults = []
    for node in (1, 2):
        time_ns = node * DURATION_NS // 3
        kill = FaultEvent(time_ns=time_ns, type="inject", id=node, fault="kill", description="", targets=(node,))
        faults += [kill, replace(kill, type="heal", time_ns=time_ns + DURATION_NS // 10, bit=True)]
    evidence = Evidence(history=history, faults=faults, nodes=(1, 2, 3), duration_ns=DURATION_NS)
    claims = claims_of(Trial(faults=("kill",), workloads=("kv",), duration_s=DURATION_NS / 1e9))
    return RunRecord(evidence, observed=Observations(claims=claims))


def cpu_s(work: Callable[[], object]) -> float:
    began = time.process_time()
    work()
    return time.process_time() - began


def pair_events(record: RunRecord) -> None:
    list(record.evidence.history.pairs())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--operations", type=int, default=100_000)
    operations = parser.parse_args().operations
    records = [record_of(operations) for _ in range(3)]
    judge_s = min(cpu_s(partial(judge, record, Checks())) for record in records)
    pass_s = min(cpu_s(partial(pair_events, record)) for record in records)
    print(f"{operations:,} operations: {judge_s:.2f} CPU s, or {judge_s / pass_s:.1f} passes that pair their events")


if __name__ == "__main__":
    main()
