"""The fault `failpoint`, on programs with the real libraries."""

import asyncio
import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from tests import warm

from seatrial.env import Rng
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.drivers.registry import by_name
from seatrial.harness.environments.spawn import spawn_cluster
from seatrial.harness.faults.base import injected
from seatrial.harness.faults.failpoints import Failpoint

TESTDATA = Path(__file__).with_name("testdata")
SYSTEMS = {
    "gofail": ("go", 'library = "gofail"\nport = "points"'),
    "gofail at start": ("go", 'library = "gofail"\npoints = ["tick"]'),
    "pingcap": ("go", 'library = "pingcap"\nport = "points"\npoints = ["tick"]'),
    "fail-rs": ("cargo", 'library = "fail-rs"\nport = "peer"\npath = "/fail"\npoints = ["tick"]'),
    "fail-rs at start": ("cargo", 'library = "fail-rs"\npoints = ["tick"]'),
}
WAIT_S = 30
# These nodes store nothing.
CLIENT = """
from seatrial.api import Client, Failed

class Idle(Client):
    async def read(self, key):
        return None

    async def write(self, key, value):
        raise Failed("no store")
"""
# This node reaches its failpoint, and exits, before it has responded to the request that set it.
# It survives the action `return`, but does not respond to that either.
HASTY = """#!{python}
import http.server, os, sys

class Points(http.server.BaseHTTPRequestHandler):
    def do_PUT(self):
        terms = self.rfile.read(int(self.headers["Content-Length"]))
        if b"return" in terms:
            return
        os.write(2, terms if terms.startswith(b"panic") else b"segmentation fault")
        os._exit(3)

host, port = sys.argv[1].split(":")
http.server.ThreadingHTTPServer((host, int(port)), Points).serve_forever()
"""


def real(test):
    return pytest.mark.slow(pytest.mark.external(test))


def system_file(directory, program, table):
    command = json.dumps([str(program), "{peer_address}"])
    text = f'name = "s"\ncommand = {command}\nports = {{peer = 7000, points = 7001}}\n[failpoints]\n{table}\n'
    (directory / "system.toml").write_text(text)
    return str(directory / "system.toml")


@pytest.fixture
def build(tmp_path, tmp_path_factory, worker_id):
    """Return a function that builds the node with a tool, and returns its path."""
    built = tmp_path_factory.getbasetemp() if worker_id == "master" else tmp_path_factory.getbasetemp().parent

    def build(tool):
        if shutil.which(tool) is None:
            pytest.skip(f"{tool} is not installed")
        if tool == "go":
            subprocess.run(["go", "build", "-o", tmp_path / "node"], cwd=TESTDATA / "go", check=True)
            return tmp_path / "node"
        subprocess.run(["cargo", "build", "-q", "--target-dir", built / "rust"], cwd=TESTDATA / "rust", check=True)
        return built / "rust/debug/node"

    return build


async def scenario(system, *faults):
    """Inject each fault until it has a result, and return that with the node's crashes."""
    results = []
    async with spawn_cluster(ClusterSpec(system=system, nodes=1)) as cluster:
        for fault, takes_effect in faults:
            seconds = 0.2
            while True:  # A busy host may need longer to reach the point.
                assert fault.unavailable(cluster) is None
                async with injected(fault, cluster, [1], Rng(1)) as injection:
                    await asyncio.sleep(seconds)
                if injection.bit or cluster.crashes() or not takes_effect or (seconds := 2 * seconds) > WAIT_S:
                    break
            assert cluster.running() == (1,)
            results.append((injection, cluster.crashes()))
    return results


@pytest.fixture
def inject(build, tmp_path):
    """Return a function that runs `scenario` on one of the `SYSTEMS`."""

    def run(name, *faults):
        tool, table = SYSTEMS[name]
        return asyncio.run(scenario(system_file(tmp_path, build(tool), table), *faults))

    return run


@real
@pytest.mark.parametrize("system", SYSTEMS)
@pytest.mark.sampled(1)
def test_each_action_takes_effect_at_a_reached_point_and_none_at_another(system, inject):
    reached = [
        Failpoint(nth=3),
        Failpoint(action="sleep", delay_ms=5),
        Failpoint(point="tick", action="return", value="no space"),
        Failpoint(point="tick", at_start=True),
    ]
    missed = [Failpoint(point="tock"), Failpoint(point="unused", action="sleep"), Failpoint(point="tick", nth=10**6)]
    results = inject(system, *((fault, True) for fault in reached), *((fault, False) for fault in missed))
    assert [(injection.bit, crashes) for injection, crashes in results] == [(True, [])] * 4 + [(False, [])] * 3
    assert (
        results[0][0].evidence["panics"] == 1 and results[0][0].description == "panic at the failpoint tick on node 1"
    )
    assert "tock" in results[4][0].evidence["note"]


@real
def test_an_exit_without_the_message_of_the_failpoint_is_a_crash(inject):
    ((_, crashes),) = inject("gofail", (Failpoint(point="tick", action="return", value="crash"), True))
    assert [crash.exit_status for crash in crashes] == [3]


@pytest.fixture
def hasty(tmp_path):
    program = tmp_path / "node"
    program.write_text(HASTY.format(python=sys.executable))
    program.chmod(0o755)
    return system_file(tmp_path, program, SYSTEMS["fail-rs"][1])


@pytest.mark.full
@pytest.mark.slow
@pytest.mark.parametrize(("action", "bit", "exit_statuses"), [("panic", True, []), ("sleep", False, [3])])
def test_a_failpoint_may_end_the_node_before_the_response_to_its_request(action, bit, exit_statuses, hasty):
    ((injection, crashes),) = asyncio.run(scenario(hasty, (Failpoint(action=action), True)))
    assert (injection.bit, [crash.exit_status for crash in crashes]) == (bit, exit_statuses)


@pytest.mark.full
@pytest.mark.slow
def test_the_evidence_says_that_a_node_was_killed_because_it_did_not_clear_its_failpoint(hasty):
    ((injection, crashes),) = asyncio.run(scenario(hasty, (Failpoint(action="return"), False)))
    assert not injection.bit and not crashes
    assert injection.evidence["node 1"].startswith("killed, because it did not clear the point: DELETE http://")


@real
def test_a_generated_plan_chooses_a_point_that_is_reached(build, tmp_path):
    system = system_file(tmp_path, build("go"), SYSTEMS["gofail"][1])
    (tmp_path / "idle.py").write_text(CLIENT)
    options = ["--client", "idle.py:Idle", "--faults", "failpoint", "--duration", "4s", "--rate", "20", "--seed", "1"]
    command = [
        *warm.SEATRIAL,
        "run",
        "--system",
        system,
        *options,
        "--convergence-timeout",
        "2s",
        "--out",
        "run",
        "--json",
    ]
    verdict = json.loads(warm.run(command, cwd=tmp_path, timeout=200).stdout)
    assert verdict["faults"]["bit"]["failpoint"] and verdict["validity"] == "UNKNOWN", verdict  # No write succeeds.
    events = map(json.loads, (tmp_path / "run/faults.jsonl").read_text().splitlines())
    assert {event["evidence"]["point"] for event in events if event["type"] == "heal"} == {"tick"}


@pytest.mark.parametrize(
    ("table", "error"),
    [('library = "gofail"\nport = "point"', "did you mean 'points'"), ('library = "go"', "library"), ("", "library")],
)
def test_a_wrong_description_is_rejected(table, error, tmp_path):
    with pytest.raises(ValueError, match=error):
        by_name(system_file(tmp_path, "true", table), None, {})
