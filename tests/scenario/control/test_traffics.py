"""Workloads, verdicts and expected exits through the control API."""

import json
import sys
import time
from contextlib import contextmanager
from pathlib import Path

import httpx
import pytest
from tests import warm

pytestmark = [pytest.mark.slow, pytest.mark.full]
SYSTEM = f"""
name = "memory"
command = ["{sys.executable}", "{Path(__file__).with_name("testdata")}/memory.py", "{{peer_host}}"]
node_count = 1
ports.peer = 7000
endpoints.http = "http://{{peer_address}}"
failpoints = {{ library = "fail-rs", points = ["save"] }}
client.read = {{ path = "/{{key}}" }}
client.write = {{ method = "PUT", path = "/{{key}}", body = "{{value}}" }}
"""


@contextmanager
def up(directory, status):
    (directory / "memory.toml").write_text(SYSTEM)
    words = ["up", "--json", "--control", "127.0.0.1:0", "--system", "memory.toml"]
    with warm.Process([*warm.SEATRIAL, *words], cwd=directory) as process:
        with httpx.Client(base_url=json.loads(process.stdout.readline())["control"], timeout=90) as control:
            yield control
        assert process.stop() == status


def make_exit(control, method):
    with pytest.raises(httpx.TransportError):
        httpx.request(method, control.get("/nodes").json()[0]["http"], timeout=30)
    while control.get("/nodes").json()[0]["state"] != "down":
        time.sleep(0.05)
    time.sleep(0.5)  # `up` looks for crashes several times.


def load(control):
    path = f"/traffic/{control.post('/traffic', json={'workloads': ['set']}).raise_for_status().json()['id']}"
    assert control.post(f"{path}/progress", json={"more": 20}).json()["acknowledged"] >= 20
    return path


@pytest.mark.parametrize(("method", "status"), [("PUT", 0), ("DELETE", 1)])
def test_only_the_exit_that_a_fault_causes_is_expected(tmp_path, method, status):
    with up(tmp_path, status) as control:
        control.post("/faults", json={"fault": "failpoint", "target": 1}).raise_for_status()
        make_exit(control, method)
        assert len(control.get("/faults").json()) == 1


def test_each_traffic_gets_its_own_verdict_and_report(tmp_path):
    with up(tmp_path, 1) as control:
        lost = load(control)
        control.post("/faults", json={"fault": "kill", "target": 1, "duration_s": 0.1}).raise_for_status()
        verdict = control.post(f"{lost}/verdict").json()
        assert verdict["validity"] == "INVALID" and "lost-write" in verdict["summary"]
        assert "lost-write" in Path(verdict["report"]).read_text()
        assert control.post(f"{lost}/progress").status_code == 409
        assert control.post(f"{load(control)}/verdict").json()["validity"] == "VALID"

        assert control.post("/traffic", json={"workloads": ["mine.py:Load"]}).status_code == 400
        assert control.post("/faults/1/wait").status_code == 400
        assert control.post("/traffic/9/verdict").status_code == 404

        crashed = load(control)
        make_exit(control, "DELETE")
        verdict = control.post(f"{crashed}/verdict").json()
        assert verdict["validity"] == "INVALID" and "exited" in verdict["summary"]
    assert warm.run([*warm.SEATRIAL, "check", verdict["run_directory"]]).returncode == 1  # It has the lost write.


def test_the_performance_around_a_fault_has_its_gap(tmp_path):
    with up(tmp_path, 0) as control:
        traffic = load(control)
        pause = control.post("/faults", json={"fault": "pause", "target": 1}).raise_for_status().json()["id"]
        time.sleep(0.5)
        assert control.get(f"{traffic}/performance?fault={pause}").json()["after"] is None
        control.delete(f"/faults/{pause}").raise_for_status()
        control.post(f"{traffic}/progress", json={"more": 20}).raise_for_status()
        phases = control.get(f"{traffic}/performance?fault={pause}").json()
        assert phases["before"]["acknowledged"] >= 20 and phases["after"]["latency_ms_median"] > 0
        assert phases["during"]["longest_gap_s"] > 0.25
        assert control.get(f"{traffic}/performance").json()["acknowledged"] >= 40
        assert control.get(f"{traffic}/performance?fault=9").status_code == 404


def test_a_system_without_the_operations_keeps_its_members(tmp_path):
    with up(tmp_path, 0) as control:
        refused = control.post("/members")
        assert refused.status_code == 409 and "add_member" in refused.json()["error"]
        assert control.delete("/members/2").status_code == 404


def test_members_are_added_and_removed(tmp_path):
    words = ["up", "--json", "--control", "127.0.0.1:0", "--system", "builtin"]
    with warm.Process([*warm.SEATRIAL, *words], cwd=tmp_path) as process:
        with httpx.Client(base_url=json.loads(process.stdout.readline())["control"], timeout=90) as control:
            added = control.post("/members").raise_for_status().json()
            assert (added["node"], added["members"]) == (4, [1, 2, 3, 4])
            assert control.delete("/members/1").json() == {"members": [2, 3, 4]}
        assert process.stop() == 0
