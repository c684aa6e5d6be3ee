"""Builds the records of a run of 20 seconds, and judges the conditions for VALID on them."""

from dataclasses import replace

from seatrial.checkers.base import Evidence, Validity
from seatrial.checkers.stops import unspecified
from seatrial.harness.trial.judge.conditions import Claims, assess
from seatrial.harness.trial.judge.verdict import claims_of
from seatrial.harness.trial.settings.model import Trial
from seatrial.history import FaultEvent, History, Op, OpType

SECOND = 1_000_000_000
TRIAL = Trial(faults=("kill:leader", "pause"), workloads=("kv",), duration_s=20)


def check_assumptions(*arguments):
    return assess(*arguments).verdict


def history(*operations):
    """Build a history from (second, f, key, value, outcome, result)."""
    ops = []
    for client, (second, f, key, value, outcome, result) in enumerate(sorted(operations, key=lambda one: one[0])):
        request = Op(index=len(ops), time_ns=int(second * SECOND), client=client, type=OpType.INVOKE, f=f, key=key)
        error = None if outcome == "ok" else "HTTP 503" if outcome == "fail" else outcome
        kind = OpType.OK if outcome == "ok" else OpType.FAIL
        response = replace(request, index=len(ops) + 1, time_ns=request.time_ns + 1, type=kind, error=error)
        ops += [replace(request, value=value), replace(response, value=result)]
    return History(ops)


def load(seconds=range(20), *, write="ok", read="ok", key="kv.0"):
    writes = [(second, "write", key, second, write, second) for second in seconds]
    return writes + [(second + 0.5, "read", key, None, read, second) for second in seconds]


def fault(kind, number, begin=2, end=4, *, bit=True, **evidence):
    event = FaultEvent(time_ns=begin * SECOND, type="inject", id=number, fault=kind, description=kind, majority=(1,))
    return [event, replace(event, time_ns=end * SECOND, type="heal", bit=bit, evidence=evidence)]


def on_nodes(*operations, faults=(), statuses=()):
    """Build the records of three nodes from (second, node, f, value, outcome). Each value has its own key."""
    ops = history(*((at, f, f"kv.{value}", value, "ok", value) for at, _, f, value, _ in operations))
    changes = [{"node": node, "type": OpType(outcome)} for _, node, _, _, outcome in sorted(operations)]
    events = []
    for request, response, change in zip(list(ops)[::2], list(ops)[1::2], changes, strict=True):
        events += [replace(request, node=change["node"]), replace(response, **change)]
    hits = [
        replace(event, targets=nodes)
        for number, (kind, nodes, *times) in enumerate(faults)
        for event in fault(kind, number, *times)
    ]
    return Evidence(history=History(events), faults=hits, statuses=statuses, nodes=(1, 2, 3))


BOTH = [*fault("kill", 0), *fault("pause", 1, 6, 12)]


def judged(operations=None, faults=BOTH, *, trial=TRIAL, unfinished=(), standstills=(), **observed):
    ops = history(*load() if operations is None else operations)
    evidence = Evidence(history=ops, faults=faults, standstills=standstills, duration_ns=20 * SECOND)
    return check_assumptions(claims_of(trial, observed=Claims(**observed)), evidence, unspecified(unfinished))


def assert_unknown(verdict, text):
    assert verdict.validity is Validity.UNKNOWN
    assert verdict.reason.startswith(text) and "; " not in verdict.reason
