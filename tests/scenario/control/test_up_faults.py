"""`seatrial up --faults`, its connection strings, and the verdict on requests through the control API."""

import json
import shutil
import sys

import pytest
from tests import warm

from seatrial.scenario import eventually

pytestmark = [pytest.mark.slow, pytest.mark.full]
UP = [*warm.SEATRIAL, "up", "--control", "127.0.0.1:0"]
CHECK = """
import json, os, sys, threading, httpx
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

effects = []

class Service(BaseHTTPRequestHandler):
    def do_POST(self):
        effects.append(self.path[1:])
        self.send_response_only(400 if self.path == "/2" else 204)
        self.end_headers()

server = ThreadingHTTPServer(("127.0.0.1", 0), Service)
threading.Thread(target=server.serve_forever, daemon=True).start()
api = httpx.Client(base_url=os.environ["SEATRIAL_CONTROL"], timeout=100, trust_env=False)
api.post("/records", json={"url": f"http://127.0.0.1:{server.server_port}/{{n}}", "rate": 20}).raise_for_status()
print(json.dumps(api.post("/verdict", json={"results": [2, 3, 3]}).json()))
sys.exit(7)
"""


def test_faults_run_beside_the_command_whose_status_is_kept():
    words = [*UP, "--nodes", "1", "--faults", "pause", "--seed", "1", "--", sys.executable, "-c", CHECK]
    done = warm.run(words, timeout=140)
    assert done.returncode == 7, done.stderr
    assert "BOOTSTRAP_SERVERS=127.0.0.1:" in done.stderr and "faults that took effect: pause " in done.stderr
    verdict = json.loads(done.stdout)
    requests = verdict["stats"]["requests"]
    assert (requests["lost"][:2], requests["duplicated"], requests["rejected-but-applied"]) == ([1, 4], [3], [2])
    assert "pause node 1" in verdict["stood_still_ms"]


def test_a_command_that_ends_before_its_faults_does_not_pass(tmp_path):
    done = warm.run([*UP, "--nodes", "1", "--faults", "kill", "--seed", "1", "--", "true"], cwd=tmp_path)
    assert done.returncode == 2 and "no kill was injected: let the command run longer" in done.stderr, done.stderr


def test_an_unknown_fault_is_rejected_before_the_cluster_starts():
    done = warm.run([*UP, "--faults", "kil", "--", "true"], timeout=60)
    assert done.returncode == 64 and "did you mean 'kill'" in done.stderr


@pytest.mark.external
@pytest.mark.skipif(shutil.which("redis-server") is None, reason="redis-server is not installed")
@pytest.mark.cluster(system="redis", timeout=120)
async def test_one_address_follows_the_primary(cluster):
    redis = pytest.importorskip("redis.asyncio")

    async def served_by():
        async with redis.from_url(cluster.url, socket_timeout=1, retry=None) as client:
            try:
                return (await client.config_get("dir"))["dir"].split("/")[-2]
            except redis.RedisError:
                return None

    old = await cluster.wait_for_leader(30)
    assert await served_by() == str(old)
    async with cluster.inject("cut-clients", old):
        assert await served_by() is None
    async with cluster.inject("kill", old):
        new = await cluster.wait_for_leader(60, other_than=old)

        async def has_followed():
            return await served_by() == str(new)

        await eventually(has_followed, 20)


UNTIL_A_PAUSE_TOOK_EFFECT = """
import json, os, sys, httpx
url = os.environ["SEATRIAL_CONTROL"] + "/events?follow=true"
with httpx.stream("GET", url, timeout=100, trust_env=False) as events:
    next(event for event in map(json.loads, events.iter_lines()) if event["fault"] == "pause" and event.get("bit"))
sys.exit(5)
"""


def test_a_plan_with_a_storm_is_accepted():
    words = [*UP, "--faults", "pause", "--seed", "1", "--", sys.executable, "-c", UNTIL_A_PAUSE_TOOK_EFFECT]
    done = warm.run(words, timeout=140)
    assert done.returncode == 5 and "faults that took effect: pause " in done.stderr, done.stderr
