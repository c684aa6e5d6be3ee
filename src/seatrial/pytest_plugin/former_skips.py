"""Skips the tests that fail only because they now get further than they did before release 0.8.0.

Until then, `cluster.kv` and `cluster.members` skipped a test on a system that `--cluster-system` had chosen. A user's
system may never have been meant for those calls, so a failure after one of them needs the edition 0.8.

Invariant: a crash, or a history that no correct system can have, fails the test in every edition.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from seatrial.assumptions import ADD_EDITION, Edition
from seatrial.checkers.base import Validity
from seatrial.harness.cluster.driver_edition import edition_of
from seatrial.harness.drivers.registry import is_named
from seatrial.harness.scripted.errors import CheckFailed
from seatrial.history import OpType
from seatrial.pytest_plugin.executors import Executor
from seatrial.pytest_plugin.settings import ClusterRequest
from seatrial.scenario import ScenarioCluster
from seatrial.scenario.checking import by_name


def needs_edition(wanted: ClusterRequest, executor: Executor, error: BaseException | None) -> bool:
    """Return whether a failure that followed such a call counts only under the edition 0.8."""
    cluster = executor.cluster
    if not wanted.system_chosen or is_named(wanted.system) or edition_of(cluster.driver).includes(Edition.V0_8):
        return False
    return not (_is_violation(error) or _has_lost_values(cluster) or executor.await_crash())


def skip(report: pytest.TestReport, item: pytest.Item, call: str, error: BaseException | None) -> str:
    """Turn a failed report into a skipped one. Return the text of a warning, which shows the failure."""
    failure = report.longreprtext
    summary = f"{type(error).__name__}: {error}".splitlines()[0] if error else failure.strip().rpartition("\n")[2]
    reason = f"it failed after a call of {call}; to fail on this, {ADD_EDITION}"
    path, line, _ = item.reportinfo()
    report.outcome, report.longrepr = "skipped", (str(path), (line or 0) + 1, f"Skipped: {reason}: {summary}")
    return f"{item.name} was skipped, because {reason}\n{failure}"


def notice_of(item: pytest.Item) -> str:
    return f"{item.nodeid} failed, but counts as skipped; to make it count, {ADD_EDITION}"


def _is_violation(error: BaseException | None) -> bool:
    if isinstance(error, BaseExceptionGroup):
        return any(map(_is_violation, error.exceptions))
    return isinstance(error, CheckFailed) and any(one.validity is Validity.INVALID for one in error.verdicts)


def _has_lost_values(cluster: ScenarioCluster) -> bool:
    """Return whether `cluster.kv` has seen a lost write or a stale read, although the test may not have checked that.

    A store of numbers may turn any other value into a number, so the keys to which that has happened are not checked.
    """
    keys = set(cluster.kv._linearizable_keys())
    evidence = cluster.records.evidence(cluster.nodes, ())
    written: dict[str | None, list[object]] = {key: [] for key in keys}
    for op in evidence.history:
        if op.key not in keys:
            continue
        if op.type is OpType.INVOKE and op.f in ("write", "cas"):
            written[op.key].append(op.value[1] if op.f == "cas" else op.value)
        elif op.type is OpType.OK and op.f == "read" and op.value not in (None, *written[op.key]):
            keys -= {op.key} if any(type(value) is not int for value in written[op.key]) else set()
    if not keys:
        return False
    evidence = replace(evidence, history=evidence.history.select(lambda op: op.key in keys))
    return by_name("linearizability", cluster.driver).check(evidence).validity is Validity.INVALID
