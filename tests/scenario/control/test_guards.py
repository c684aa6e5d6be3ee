"""A cluster started by `seatrial up` loads only allowed code, and rejects requests from other sites and users."""

import json
import os
import shutil
import stat
import subprocess

import httpx
import pytest
from tests import warm

pytestmark = pytest.mark.slow

FAULT = """
import pathlib
from seatrial.harness.faults.process import Pause
pathlib.Path(__file__).with_suffix(".loaded").touch()
class Mine(Pause):
    pass
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    root = tmp_path_factory.mktemp("guards")
    for name in ("allowed", "other"):
        (root / f"{name}.py").write_text(FAULT)
    command = [*warm.SEATRIAL, "up", "--json", "--nodes", "1", "--directory", "data"]
    with warm.Process([*command, "--allow-fault", "allowed.py:Mine"], cwd=root) as process:
        addresses = json.loads(process.stdout.readline())
        yield root, addresses["control"], addresses["nodes"][0]["http"]
        process.stop()


@pytest.mark.full
@pytest.mark.parametrize("name", ["other.py:Mine", "other:Mine"])
def test_a_request_cannot_load_code(cluster, name):
    root, control, _ = cluster
    response = httpx.post(f"{control}/faults", json={"fault": name}, timeout=60)
    assert response.status_code == 400
    assert "--allow-fault" in response.json()["error"]
    assert not (root / "other.loaded").exists()


@pytest.mark.full
def test_an_allowed_fault_can_be_used(cluster):
    _, control, _ = cluster
    assert httpx.post(f"{control}/faults", json={"fault": "allowed.py:Mine"}, timeout=60).status_code == 201
    assert httpx.delete(f"{control}/faults", timeout=60).status_code == 200


@pytest.mark.parametrize("headers", [{"Origin": "http://other.example"}, {"Host": "other.example"}])
def test_a_node_rejects_other_sites(cluster, headers):
    url = f"{cluster[2]}/api/v1/kv/guarded"
    assert httpx.put(url, content=b"1", headers=headers, timeout=60).status_code == 403
    assert httpx.get(f"{cluster[2]}/healthz", timeout=60).status_code == 200


@pytest.mark.skipif(os.geteuid() != 0 or not shutil.which("curl"), reason="needs root, to be another user, and curl")
def test_only_its_own_user_controls_a_cluster(cluster):
    root, control, _ = cluster
    ready = json.loads((root / "data/proxy/stdout.log").read_text().splitlines()[0])
    program = os.path.realpath(shutil.which("curl"))  # Another user may be unable to read the directories of PATH.
    for url in (f"{control}/nodes/1/log", f"http://{ready['listen']}/proxies"):
        curl = [program, "-qs", "--noproxy", "*", "-o", os.devnull, "-w", "%{http_code}", url]
        statuses = [subprocess.run(curl, user=user, capture_output=True, text=True).stdout for user in (0, 65534)]
        assert statuses[0] == "200" and statuses[1] in ("403", "000")  # The proxy may close before it has read.


def test_the_live_page_cannot_be_framed(cluster):
    assert httpx.get(cluster[1], timeout=60).headers["x-frame-options"] == "DENY"


def test_the_logs_of_a_node_are_private(cluster):
    (groups,) = (cluster[0] / "data").rglob("groups")
    assert stat.S_IMODE(groups.stat().st_mode) & 0o077 == 0
