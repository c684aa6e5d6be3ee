"""A node that exits is reported at once, and the run does not wait for it."""

from __future__ import annotations

import asyncio
import json
import os
import signal
from pathlib import Path

import pytest
from tests import warm

from seatrial.env import Rng
from seatrial.harness.cluster.errors import NodeExited
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.environments.local import cluster as local_cluster
from seatrial.harness.environments.spawn import spawn_cluster
from seatrial.harness.faults.base import injected
from seatrial.harness.faults.machine import OpenFiles
from seatrial.harness.faults.process import Pause
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.run_record import load_crashes
from seatrial.harness.trial.judge.stored_run import check_run
from seatrial.harness.trial.live import crash_watch

pytestmark = pytest.mark.slow
NOTEBOOK = Path(__file__).parents[2] / "cluster" / "testdata" / "notebook.py"
ONCE = f"""
import runpy
notebook = runpy.run_path({str(NOTEBOOK)!r})

class Once(notebook["Careful"]):
    def start(self, node):
        script = 'mkdir started || {{ echo cannot recover >&2; exit 7; }}; exec "$@"'
        return ["sh", "-c", script, "sh", *super().start(node)]
"""


@pytest.mark.parametrize(("fault", "excused"), [(OpenFiles(), True), (Pause(), False)], ids=["open-files", "pause"])
def test_an_exit_shortly_after_a_fault_that_allows_exits_belongs_to_it(fault, excused, tmp_path, monkeypatch):
    monkeypatch.setattr(local_cluster, "LATE_EXIT_S", 600)
    notices = []

    async def run():
        async with spawn_cluster(ClusterSpec(system=f"{NOTEBOOK}:Careful", nodes=1)) as cluster, asyncio.timeout(60):
            async with injected(fault, cluster, [1], Rng(1)):
                pass
            os.kill(cluster.node_state(1).pid, signal.SIGUSR1)
            # The cluster restarts the node by itself, so this also happens in pytest and in `seatrial up`.
            while not cluster.unexpected_exits or (excused and cluster.node_state(1).incarnation < 2):
                await asyncio.sleep(0.01)
            assert crash_watch.CrashWatch(cluster, RunDirectory(tmp_path), notices.append).lost_nodes() == (
                [] if excused else [1]
            )
            assert cluster.node_state(1).state == ("running" if excused else "down")
            assert len(cluster.crashes()) == len(load_crashes(RunDirectory(tmp_path))) == (not excused)

    asyncio.run(run())
    assert len(notices) == 1 and "node 1 was killed by signal" in notices[0]
    assert ("restarting the node" in notices[0]) == excused


def test_the_start_of_a_cluster_ends_with_the_first_exit(tmp_path):
    system = tmp_path / "system.toml"
    system.write_text(
        'name = "one-fails"\ncommand = ["sh", "-c", "[ {node} = 1 ] && exec sleep 900; echo no disk; exit 3"]\n'
        'start_timeout = "900s"\nports = { peer = 7000 }\n'
    )

    async def run():
        async with asyncio.timeout(60), spawn_cluster(ClusterSpec(system=str(system), nodes=2, links=False)):
            pass

    with pytest.raises(NodeExited, match=r"node 2 exited with status 3; the end of its log:\n  \| no disk"):
        asyncio.run(run())


@pytest.mark.full
def test_a_node_that_does_not_come_back_ends_the_run(tmp_path):
    (tmp_path / "once.py").write_text(ONCE)
    (tmp_path / "plan.toml").write_text(
        '[[plan]]\nkind = "kill"\ntarget = [1]\nat_us = 300_000\nduration_us = 100_000\n'
    )
    words = [*warm.SEATRIAL, "run", "--nodes", "1", "--duration", "900s", "--seed", "1"]
    words += ["--system", "once.py:Once", "--workload", "kv", "--client", f"{NOTEBOOK}:Notes"]
    words += ["--plan", "plan.toml", "--out", "run"]
    done = warm.run(words, cwd=tmp_path, timeout=120)
    assert "node 1 exited with status 7; the end of its log:" in done.stdout + done.stderr
    run = RunDirectory(tmp_path / "run")
    finished = json.loads(run.verdict.read_text())
    run.verdict.unlink()
    for verdict in (finished, check_run(run)):
        (processes,) = [checker for checker in verdict["checkers"] if checker["checker"] == "processes"]
        assert verdict["validity"] == "INVALID"
        assert processes["anomalies"][0]["message"] == "node 1 exited with status 7: cannot recover"
