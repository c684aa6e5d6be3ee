"""`seatrial doctor --system`, and the diagnosis of a cluster that does not start."""

import json
import re
import sys
from pathlib import Path

import pytest

from seatrial.cli.doctor.system import Report, _try_a_trial
from seatrial.cli.parser import run_arguments
from seatrial.harness.environments.local.netns.client import unavailable as without_namespaces
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.settings.resolver import resolve

STORE = """
import http.server, os, socket, sys, threading, time
flaw, node, data, host, first = sys.argv[1:]
first_direct = host.rpartition(".")[0] + ".1:7000"
values = {}

class Handler(http.server.BaseHTTPRequestHandler):
    def reply(self, status, body=b""):
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self):
        path = self.path.partition("?")[0]
        body = b'{"leader": 1}' if path == "/status" else values.get(path)
        if path == "/empty":
            return self.reply(204)
        if node != "1" and path != "/status":
            return self.reply(503)
        self.reply(404 if body is None else 200, body or b"")

    def do_PUT(self):
        if flaw == "crash":
            os._exit(3)
        values[self.path.partition("?")[0]] = self.rfile.read(int(self.headers["Content-Length"]))
        self.reply(200 if node == "1" else 400)

    def log_message(self, *arguments):
        pass

def connect(address):
    while True:
        try:
            with socket.create_connection(address.split(":")) as connection:
                while True:
                    connection.sendall(b"" if flaw == "mute" else b"heartbeat")
                    time.sleep(0.2)
        except OSError:
            time.sleep(0.05)

files = [open("state.db" if flaw == "untidy" else f"{data}/state.db", "w"), open("store.log", "w")]
ports = [socket.create_server((host, port)) for port in (7000, *([7999] if flaw == "untidy" else []))]
if flaw == "fixed-port":
    ports.append(socket.create_server(("127.0.0.1", 27998)))
if flaw == "socket":
    name = os.path.dirname(os.path.abspath(__file__)) + "/store-7000.sock"
    ports.append(socket.socket(socket.AF_UNIX))
    while True:
        try:
            ports[-1].bind(name)
            break
        except OSError:
            os.unlink(name)
if node != "1":
    threading.Thread(target=connect, args=[first_direct if flaw == "untidy" else first]).start()
http.server.ThreadingHTTPServer((host, 8001 if flaw == "port" else 8000), Handler).serve_forever()
"""


def describe(directory, flaw="", more="", health="http://{http_address}/status", leader="{node}"):
    (directory / "store.py").write_text(STORE)
    command = [sys.executable, "-I", "-S", "store.py", flaw, "{node}", "{data_dir}", "{peer_host}", "{first_address}"]
    (file := directory / "store.toml").write_text(f"""
        name = "store"
        command = {json.dumps(command)}
        ports = {{ peer = 7000, http = 8000 }}
        files = {{ "store.conf" = "id = {{node}}" }}
        health.url = "{health}"
        status = {{ url = "http://{{http_address}}/status", leader = "leader", leader_format = "{leader}" }}
        endpoints.http = "http://{{http_address}}"
        {more}
    """)
    return str(file)


def doctor(file, capsys):
    status = run_arguments(["doctor", "--system", file, "--nodes", "2", "--workload", "set", "--json"])
    return status, json.loads(capsys.readouterr().out)


@pytest.mark.slow
@pytest.mark.full
def test_a_right_description_is_ready_and_a_failed_item_gives_the_status_1(tmp_path, capsys):
    status, report = doctor(describe(tmp_path, more="witnesses = [2]"), capsys)
    assert (status, report["ready"]) == (1, True)
    (on_witness,) = report["note"]
    assert on_witness.startswith("not tested: whether node 2 has joined")
    assert "store.py" in report["command"][1] and "id = 2" in report["file"][1]
    assert 'follower, leader 1\n  answer: {"leader": 1}' in report["status"][1]
    assert report["write"] and report["read"] and "is VALID" in report["trial"][0]
    assert report["add"][0].splitlines()[1:] == ['serves = "leader"']
    assert any(check.startswith("FAILED      all nodes restart") for check in report["check"])
    assert report["bug"][0].startswith("probably a bug")
    assert report["fact"] and not any(fact.endswith(": unknown") for fact in report["fact"])


@pytest.mark.slow
@pytest.mark.full
def test_direct_traffic_stray_files_and_undeclared_ports_are_found(tmp_path, capsys):
    status, report = doctor(describe(tmp_path, "untidy"), capsys)
    bypass, stray = report["problem"]
    assert status == 2 and "node 2 connects directly to the port peer" in bypass
    assert "state.db outside its data directory" in stray and "store.log" not in stray
    assert any(":7999 (tcp), which is not declared" in note for note in report["note"])


EXPECTS_TRUE = """
from seatrial.api import Client, Request, Workload, linearizable

class Booker(Client):
    async def reserve(self, seat, guest):
        response = await self.http.put(f"{self.node.http}/{seat}", content=str(guest).encode())
        return response.status_code == 200

class Booking(Workload):
    client = Booker
    checkers = [linearizable(lambda holder, f, guest, answer: guest if answer is True else None, 0)]

    def requests(self, rng):
        while True:
            yield Request("reserve", "A1", 7)
"""


@pytest.mark.slow
@pytest.mark.full
def test_the_advice_on_a_users_model_explains_its_answers(tmp_path, capsys):
    (tmp_path / "booking.py").write_text(EXPECTS_TRUE)
    file = describe(tmp_path, more='default_workloads = ["booking.py:Booking"]')
    assert run_arguments(["doctor", "--system", file, "--nodes", "1", "--json"]) == 1
    (problem,) = json.loads(capsys.readouterr().out)["problem"]
    assert "A1 explains why reserve(7) returned 7" in problem
    assert "the model gets the request's value" in problem
    assert "--consistency" not in problem


@pytest.mark.slow
def test_a_wrong_name_for_the_leader_ends_a_run_without_a_timeout(tmp_path, capsys):
    file = describe(tmp_path, leader="node-{node}")
    assert run_arguments(["run", "--system", file, "--nodes", "1", "--out", str(tmp_path / "run")]) == 2
    assert "reports the leader '1', which matches none of node-1" in " ".join("".join(capsys.readouterr()).split())


@pytest.mark.slow
@pytest.mark.full
def test_a_run_that_does_not_start_names_the_ports(tmp_path, capsys):
    file = describe(tmp_path, "port", 'start_timeout = "8s"')
    assert run_arguments(["run", "--system", file, "--nodes", "1", "--out", str(tmp_path / "run")]) == 2
    said = " ".join("".join(capsys.readouterr()).split())
    assert ":8001 (tcp), which is not declared" in said and "does not listen on its port http" in said


@pytest.mark.slow
def test_a_system_gets_the_namespaces_that_it_requires_and_must_declare_its_health_port(tmp_path, capsys):
    if reason := without_namespaces():
        pytest.skip(reason)
    file = describe(tmp_path, "port", 'env = "netns"', health="http://{http_host}:8001/status")
    status, report = doctor(file, capsys)
    assert status == 2 and "uses port 8001, which is not declared" in report["problem"][0]
    assert run_arguments(["run", "--system", file, "--env", "local"]) == 64
    assert "requires --env netns" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.full
def test_a_shared_socket_is_named_and_the_logs_are_kept(tmp_path, capsys):
    status, report = doctor(describe(tmp_path, "socket", health="http://{http_address}/empty"), capsys)
    (problem,) = report["problem"]
    assert status == 2
    assert f"nodes 1, 2 share the socket {tmp_path}/store-7000.sock" in problem
    assert any(Path(report["logs"][0]).glob("1/*.log"))


@pytest.mark.slow
@pytest.mark.full
def test_namespaces_are_advised_if_the_cluster_forms_in_them(tmp_path, capsys):
    if reason := without_namespaces():
        pytest.skip(reason)
    status, report = doctor(describe(tmp_path, "fixed-port"), capsys)
    assert status == 2
    assert report["problem"] == ['the cluster forms only if each node has its own network namespace; set env = "netns"']


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("port", ['"25300 + {node}"', "25300"], ids=["own ports", "one port"])
def test_namespaces_are_not_advised_for_nodes_that_listen_only_on_localhost(tmp_path, capsys, port):
    if reason := without_namespaces():
        pytest.skip(reason)
    command = [sys.executable, "-m", "http.server", "--bind", "127.0.0.1", "--directory", "{data_dir}", "{peer_port}"]
    (file := tmp_path / "store.toml").write_text(f"""
        name = "store"
        command = {json.dumps(command)}
        ports.peer = {port}
        start_timeout = "8s"
        endpoints.http = "http://{{peer_address}}"
    """)
    status, report = doctor(str(file), capsys)
    assert status == 2 and "network namespaces do not help" in report["note"]
    assert re.search(r"listens on 127.0.0.1:2530\d instead of .*; make it listen on {peer_host}", report["problem"][-1])


@pytest.mark.slow
@pytest.mark.full
def test_a_node_that_neither_serves_nor_talks_is_no_follower(tmp_path, capsys):
    status, report = doctor(describe(tmp_path, "mute"), capsys)
    assert status == 2 and report["problem"][0].startswith("node 2 never served a request, and did not follow")


@pytest.mark.slow
@pytest.mark.full
def test_a_crash_without_a_fault_is_a_probable_bug(tmp_path, capsys):
    status, report = doctor(describe(tmp_path, "crash"), capsys)
    assert status == 1
    assert report["bug"][0].startswith("probably a bug") and "status 3" in report["bug"][0]


@pytest.mark.slow
@pytest.mark.full
def test_a_failure_shows_the_last_wait_and_the_verbatim_responses(tmp_path, capsys):
    assert run_arguments(["doctor", "--system", describe(tmp_path, "crash"), "--nodes", "2", "--workload", "set"]) == 1
    lines = [" ".join(line.split()) for line in capsys.readouterr().out.splitlines()]
    assert "last step waiting for the first requests of the workload set" in lines
    assert 'answer: {"leader": 1}' in lines


def test_results_are_printed_without_json_and_waits_until_there_is_a_problem(capsys):
    report = Report(quiet=False)
    reply = 'node 2: HTTP 503 {"error": {"code": "no {leader}"}, "hint": "cut o\n  it counts as refused'
    report.wait_for("the nodes to become ready")
    report.add("status", 'node 1: leader\n  answer: {"leader": 1}', brief="node 1: leader")
    report.add("reply", reply)
    assert " ".join(capsys.readouterr().out.split()) == (
        'status node 1: leader reply node 2: HTTP 503 (error=(code="no {leader}"), hint="cut o it counts as refused'
    )
    assert report.entries["reply"] == [reply]
    report.show_details()
    details = capsys.readouterr().out
    assert '{"leader": 1}' in details and '{"error"' in details and "waiting for the nodes" in details


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(("patience_s", "converges"), [(90, True), (1, False)])
@pytest.mark.sampled(1)
def test_a_stale_read_of_the_audit_suggests_the_weakest_level_if_the_store_keeps_it(patience_s, converges, tmp_path):
    """The nodes of this store exchange their data every 40 s."""
    store = {"system": f"{Path(__file__).parents[2]}/harness/planted/driver.py:Gossip", "options": {"bug": "lazy"}}
    load = {"seed": 1, "nodes": 2, "workloads": ("set",), "faults": (), "duration_s": 0.5, "bundle": False}
    trial, report = resolve({**store, **load, "convergence_timeout_s": patience_s}), Report(quiet=True)
    problems = _try_a_trial(trial, RunDirectory(tmp_path / "trial"), report)
    assert (report.has_stale_reads, not problems) == (converges, converges)
