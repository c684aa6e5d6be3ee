"""A run ends soon after a violation, however long it has gone on."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.live.online_check import first_violation
from seatrial.harness.trial.settings.model import Trial
from seatrial.history import Op, OpType, to_json

STALE_S = 60


@pytest.mark.full
def test_a_stale_read_is_told_within_a_second_of_its_answer(tmp_path: Path) -> None:
    """The run's clock moves only while the watch sleeps: what it waits for is counted, and not this machine's speed."""
    run = RunDirectory(tmp_path)
    Trial(workloads=("kv",), seed=3).save(run.trial)
    steps = [(second / 10, "write", second, second) for second in range(STALE_S * 10)]
    steps += [(STALE_S, "read", None, 7), (sys.maxsize, "read", None, 7)]
    now, written = 0.0, 0

    def sleep(seconds: float) -> None:
        nonlocal now, written
        now += seconds
        with run.history.open("a") as file:
            while steps[written // 2][0] <= now:
                at, f, value, answer = steps[written // 2]
                for kind, told in ((OpType.INVOKE, value), (OpType.OK, answer)):
                    time_ns = int(at * 1e9)
                    op = Op(index=written, time_ns=time_ns, client=0, type=kind, f=f, key="kv.1", value=told)
                    file.write(to_json(op) + "\n")
                    written += 1

    assert "client 0's read of 7 on key kv.1" in first_violation(run, sleep)
    assert STALE_S <= now <= STALE_S + 1
