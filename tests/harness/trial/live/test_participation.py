"""Each environment sees whether a node that serves no client talks to another, or stores anything."""

import json
import sys

import pytest

from seatrial.cli.parser import run_arguments
from seatrial.harness.environments.registry import ENVIRONMENTS
from seatrial.harness.output.report.summary import load_summary
from seatrial.harness.trial.live.participation import Stances
from seatrial.history import StatusSample

# Only node 1 serves. Each other node has one of these habits.
HABITS = {2: "copies", 3: "watches", 4: "locks", 5: "pairs", 6: "pairs", 7: "logs"}
STORE = """
import contextlib, http.server, shutil, socket, socketserver, sys, threading, time
node, data, host, peers, shared, *habits = sys.argv[1:]
peers = {int(peer.split("@")[0]): peer.split("@")[1].split(":") for peer in peers.split(",")}
habit, values = ["serves", *habits][int(node) - 1], {}

def append(path, line):
    with open(path, "a") as file:
        print(line, file=file)

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        key, body = self.path.partition("?")[0], self.rfile.read(int(self.headers["Content-Length"] or 0))
        if body and node == "1":
            values[key] = body
            append(f"{data}/journal", key)
        status = 400 if node != "1" else 200 if key in values else 404
        self.wfile.write(b"HTTP/1.0 %d -\\r\\n\\r\\n%s" % (status, values.get(key, b"")))
    do_PUT = do_GET

def call(address):
    with socket.create_connection(address) as link:
        link.sendall(b"GET / HTTP/1.0\\r\\n\\r\\n")
        link.recv(99)

lock = habit in ("serves", "locks") and open(f"{shared}/lock", "a")
threading.Thread(target=socketserver.ThreadingTCPServer((host, 7000), Handler).serve_forever).start()
while True:
    time.sleep(0.2)
    with contextlib.suppress(OSError):
        if habit == "copies":
            shutil.copy(f"{shared}/1/data/journal", data)
        if habit == "watches":
            call(peers[1])
        if habit == "pairs":
            call(peers[11 - int(node)])
        if habit == "logs":
            append(f"{data}/out", "retrying")
            call((peers[1][0], 6999))  # Nothing listens there.
"""


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("environment", ["local", "netns", "exact"])
def test_a_second_group_is_outside_and_only_a_declared_witness_needs_no_writes(environment, tmp_path):
    if reason := ENVIRONMENTS[environment].unavailable():
        pytest.skip(reason)
    (tmp_path / "store.py").write_text(STORE)
    command = [sys.executable, "-IS", "{here}/store.py", "{node}", "{data_dir}", "{peer_host}", "{peers}"]
    command += ["{data_dir}/../..", *HABITS.values()]
    (system := tmp_path / "store.toml").write_text(f"""
        name = "store"
        command = {json.dumps(command)}
        witnesses = [3]
        serves = "leader"
        ports.peer = 7000
        endpoints.http = "http://{{peer_address}}"
    """)
    options = f"--env {environment} --nodes 7 --workload set --faults none --duration 1s --rate 20 --seed 1"
    options += " --convergence-timeout 5s"
    assert run_arguments(["run", "--system", str(system), "--out", str(tmp_path / "out"), *options.split()]) == 2
    summary = load_summary(tmp_path / "out/verdict.json")
    assert [doubt.subject for doubt in summary.doubts] == ["nodes-took-part"]
    omissions = summary.not_tested
    kinds = {int(omission.subject): omission.kind for omission in omissions if omission.subject.isdigit()}
    assert kinds == {3: "witness", 4: "replica", 5: "node", 6: "node", 7: "node"}


@pytest.mark.parametrize(
    ("of_follower", "leader", "applied", "stance"),
    [
        (1, 1, 9, "follows"),
        (1, None, 9, "follows"),
        (1, 1, 0, "agrees"),
        (1, 3, 9, "dissents"),
        (1, None, 0, "dissents"),
        (None, None, 0, "none"),
    ],
)
def test_a_status_is_compared_with_that_of_the_serving_node(of_follower, leader, applied, stance):
    stances = Stances()
    for node, named, position in ((1, 1, 9), (2, of_follower, 9), (3, leader, 0), (3, leader, applied)):
        stances.add(StatusSample(time_ns=0, node=node, group="g", role="follower", leader=named, last_applied=position))
    assert stances.of(3, [1]) == stance


@pytest.mark.parametrize(
    ("digests", "stance"), [((None, "full"), "follows"), ((None, "empty"), "none"), (("full", "full"), "none")]
)
def test_a_final_digest_shows_the_writes_unless_it_is_constant(digests, stance):
    stances = Stances()
    for node, digest in ((1, digests[0]), (2, digests[0]), (1, "full"), (2, digests[1])):
        stances.add(StatusSample(time_ns=0, node=node, group="g", role="follower", digest=digest))
    assert stances.of(2, [1]) == stance
