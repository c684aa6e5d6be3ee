"""A workload's checker sees its own operations only, and names them by the run's indexes."""

from __future__ import annotations

import pytest

from seatrial.checkers.base import Evidence, Validity
from seatrial.checkers.linear.checker import Linearizability
from seatrial.harness.workloads.key_scope import ScopedChecker
from seatrial.harness.workloads.registry import checkers_of, names
from seatrial.harness.workloads.user_workload import UserWorkload, Workload
from seatrial.history import History, Json, Op, OpType


def history(*events: tuple[int, OpType, str, str, Json]) -> History:
    return History(
        Op(index=index, time_ns=index, client=client, type=kind, f=f, key=key, value=value)
        for index, (client, kind, f, key, value) in enumerate(events)
    )


STALE = history(
    (9, OpType.INVOKE, "append", "log/0", 1),
    (0, OpType.INVOKE, "write", "kv.1", 1),
    (0, OpType.OK, "write", "kv.1", 1),
    (0, OpType.INVOKE, "write", "kv.1", 2),
    (9, OpType.OK, "append", "log/0", [0, 1]),
    (0, OpType.OK, "write", "kv.1", 2),
    (1, OpType.INVOKE, "read", "kv.1", None),
    (1, OpType.OK, "read", "kv.1", 1),
)


def test_the_verdict_names_the_workload_and_the_runs_own_indexes() -> None:
    verdict = ScopedChecker(Linearizability(), "kv", "kv.").check(Evidence(history=STALE))
    assert verdict.checker == "linearizability (kv)"
    assert verdict.validity is Validity.INVALID
    assert {6, 7} & set(verdict.anomalies[0].ops)
    assert all(STALE[op].key == "kv.1" for op in verdict.anomalies[0].ops)


def test_operations_of_another_workload_are_not_judged() -> None:
    """Nothing is left to judge, which is no pass either."""
    verdict = ScopedChecker(Linearizability(), "kv-txn", "kv-txn.").check(Evidence(history=STALE))
    assert verdict.validity is Validity.UNKNOWN
    assert verdict.anomalies == ()


def test_a_users_workload_names_a_built_in_checker() -> None:
    class Kv(Workload):
        checkers = ("kv",)

    (checker,) = UserWorkload(Kv()).checkers()
    assert checker.check(Evidence(history=STALE)).validity is Validity.INVALID
    assert checker.check(Evidence(history=History(list(STALE)[:6]))).validity is Validity.VALID
    Kv.checkers = ("kw",)
    with pytest.raises(ValueError, match="'kw'"):
        UserWorkload(Kv()).checkers()


def test_no_workload_owns_a_key_of_another() -> None:
    prefixes = {name: checkers_of(name, consistency="serializable")[0].prefix for name in names()}
    assert set(prefixes) == set(names())
    for name, prefix in prefixes.items():
        assert not any(prefix.startswith(other) for key, other in prefixes.items() if key != name)
