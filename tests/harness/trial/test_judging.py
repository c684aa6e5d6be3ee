"""What the machine did to a node is no finding about it, and a run without a verdict is judged by its files."""

from __future__ import annotations

import asyncio
import json
from io import StringIO
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from seatrial.checkers.base import Validity
from seatrial.harness.cluster.errors import DeadlineExceeded, NodeExited
from seatrial.harness.output.report.console import Console
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.checking import verdict_of_exits
from seatrial.harness.trial.judge.stored_run import check_run
from seatrial.harness.trial.live.phases import CouldNotRun, prepare
from seatrial.harness.trial.settings.model import Trial
from seatrial.history import FaultEvent, Op, OpType, to_json


@pytest.mark.parametrize(
    ("status", "log", "validity", "says"),
    [
        (1, "KeyError: 'x'", Validity.INVALID, ""),
        (-6, "Aborted", Validity.INVALID, ""),
        (-11, "", Validity.INVALID, ""),
        (-9, "", Validity.UNKNOWN, "SIGKILL"),
        (-15, "", Validity.UNKNOWN, "SIGTERM"),
        (1, "panic: write /data/wal: no space left on device\ngoroutine 1", Validity.INVALID, ""),
    ],
)
def test_a_node_that_the_machine_ended_is_not_accused(status: int, log: str, validity: Validity, says: str) -> None:
    verdict = verdict_of_exits([NodeExited("node 2", status, log)])
    assert verdict.validity is validity
    assert says in verdict.reason and (validity is Validity.INVALID or "node 2" in verdict.reason)


def test_a_crash_beside_a_killed_node_is_still_found() -> None:
    verdict = verdict_of_exits([NodeExited("node 2", -9, ""), NodeExited("node 3", 1, "a bug")])
    assert verdict.validity is Validity.INVALID
    assert [anomaly.message for anomaly in verdict.anomalies] == ["node 3 exited with status 1: a bug"]


@pytest.mark.parametrize(("read", "validity"), [(1, "UNKNOWN"), (None, "INVALID")])
def test_a_run_that_was_killed_is_judged_by_what_it_wrote(read: int | None, validity: str, tmp_path: Path) -> None:
    """Its last line is torn, its last operation and its last fault never ended; a stale read is one all the same."""
    run = RunDirectory(tmp_path)
    Trial(workloads=("kv",), faults=("kill",), seed=3).save(run.trial)
    steps = [
        ("write", OpType.INVOKE, 1),
        ("write", OpType.OK, 1),
        ("read", OpType.INVOKE, None),
        ("read", OpType.OK, read),
    ]
    ops = [
        Op(index=i, time_ns=i, client=0, type=kind, f=f, key="kv.1", value=value)
        for i, (f, kind, value) in enumerate([*steps, ("write", OpType.INVOKE, 2)])
    ]
    run.history.write_text("".join(to_json(op) + "\n" for op in ops) + '{"index":5,"time_')
    run.faults.write_text(to_json(FaultEvent(time_ns=2, type="inject", id=0, fault="kill", description="kill")) + "\n")
    verdict = check_run(run)
    assert verdict["validity"] == validity, json.dumps(verdict["checkers"], indent=1)
    assert "the run was interrupted or is still in progress" in verdict["assumptions"][0]


def test_a_cluster_that_died_at_its_start_is_told_by_what_a_node_said_last() -> None:
    class Dead:
        driver = SimpleNamespace(tells_leader=True)

        async def wait_for_leader(self, timeout: float) -> int:
            raise DeadlineExceeded("leader", timeout, {1: "down"})

        def crashes(self) -> list[NodeExited]:
            return [NodeExited("node 1", 15, "listening\nFile too large")]

    with pytest.raises(CouldNotRun) as caught:
        asyncio.run(prepare(cast(Any, Dead()), [], Console(StringIO())))
    assert str(caught.value) == "node 1 exited with status 15: File too large"
