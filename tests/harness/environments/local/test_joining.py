"""A node that exits while it joins a cluster without a status."""

import asyncio
import json
import os
import sys
import time
from pathlib import Path

import pytest
from tests import warm

from seatrial.harness.cluster.errors import NodeExited
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.environments.local.diagnosis import port_findings
from seatrial.harness.environments.local.process_tree import family
from seatrial.harness.environments.spawn import spawn_cluster

pytestmark = [pytest.mark.slow, pytest.mark.full]
NODE = """
import os, pathlib, socket, sys, time
server = socket.create_server((sys.argv[1], 7000))
tries = pathlib.Path(sys.argv[2], "tries")
with tries.open("a") as file:
    file.write("x")
if sys.argv[3:] and len(tries.read_text()) <= {failures}:
    {ending}
time.sleep(600)
"""
EXITS_ONCE = """
if node == "2" and not os.path.exists(mark := f"{directory}/started"):
    os.mkdir(mark)
    sys.exit("no wal")
"""


def spec_of(directory, ending, failures=2, start_timeout="60s"):
    (directory / "node.py").write_text(NODE.format(ending=ending, failures=failures))
    command = json.dumps([sys.executable, "-S", "./node.py", "{peer_host}", "{data_dir}"])
    text = f'name = "n"\ncommand = {command}\njoin_arguments = ["join"]\nports.peer = 7000\n'
    (directory / "n.toml").write_text(f'{text}start_timeout = "{start_timeout}"')
    return ClusterSpec(system=str(directory / "n.toml"), nodes=2, links=False, keep_logs_in=directory / "kept")


async def boot(spec):
    async with spawn_cluster(spec) as cluster:
        return cluster.running(), cluster.unexpected_exits, cluster.start_notes


def test_a_refused_node_is_started_again_and_that_is_noted(tmp_path):
    running, exits, (note,) = asyncio.run(boot(spec_of(tmp_path, "sys.exit('no leader yet')")))
    assert (running, exits) == ((1, 2), [])
    assert "node 2 exited 2 times while it joined" in note and "no leader yet" in note


def test_the_summary_and_the_verdict_of_a_run_warn_of_it(tmp_path):
    corpus = Path(__file__).parents[3] / "released" / "corpus"
    source = (corpus / "till.py").read_text()
    (tmp_path / "till.py").write_text(source.replace("sys.argv[1:]\n", f"sys.argv[1:]{EXITS_ONCE}"))
    (tmp_path / "till.toml").write_text("starts_in_order = true\n" + (corpus / "till.toml").read_text())
    options = ["--system=till.toml", "--nodes=2", "--workload=kv", "--faults=none", "--duration=1s", "--out=run"]
    done = warm.run([*warm.SEATRIAL, "run", *options], cwd=tmp_path, check=True)
    assert "node 2 exited 1 time while it joined" in done.stdout
    (warning,) = json.loads((tmp_path / "run/verdict.json").read_text())["edition_warnings"]
    assert warning["signature"]["anomaly"] == "exit-while-joining" and "no wal" in warning["message"]


@pytest.mark.parametrize(
    "ending",
    ["os.abort()", "os.kill(os.getpid(), 9)", "print(\"thread 'main' panicked at a.rs\", flush=True); os._exit(101)"],
)
def test_a_crash_is_not_retried(tmp_path, ending):
    with pytest.raises(NodeExited) as raised:
        asyncio.run(boot(spec_of(tmp_path, ending, failures=1)))
    assert "started again" not in str(raised.value) and "possible cause" not in str(raised.value)


def test_the_retries_end_at_the_start_timeout_and_the_logs_are_kept(tmp_path):
    with pytest.raises(NodeExited, match=f"logs: {tmp_path}/kept/nodes"):
        asyncio.run(boot(spec_of(tmp_path, "sys.exit('never')", failures=10**6, start_timeout="5s")))
    assert "never" in (tmp_path / "kept/nodes/2/stderr.log").read_text()


def test_the_port_of_a_node_that_has_just_exited_is_not_blamed(tmp_path):
    async def examine():
        async with spawn_cluster(spec_of(tmp_path, "pass")) as cluster:
            pid = cluster.node_state(2).pid
            os.kill(pid, 9)
            while family(pid):
                time.sleep(0.01)  # noqa: ASYNC251 (The cluster must not notice the exit yet.)
            return cluster.node_state(2).state, port_findings(cluster)

    assert asyncio.run(examine()) == ("running", [])
