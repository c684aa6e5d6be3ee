"""The two habits of a restarted node that `doctor --system` names."""

import asyncio
import json
import sys

import pytest

from seatrial.cli.doctor.restarts import stumbles_at_restart
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.environments.spawn import spawn_cluster

pytestmark = [pytest.mark.slow, pytest.mark.full]
NODE = """
import http.server, json, pathlib, sys
host, data, flaw, *join = sys.argv[1:]
state = pathlib.Path(data, "state")
is_restart = state.exists()
if is_restart and join:
    sys.exit("cannot join: already a member")
state.touch()
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps({"leader": 1, "term": 0 if is_restart and flaw == "term" else 3}).encode())
http.server.HTTPServer((host, 7000), Handler).serve_forever()
"""


@pytest.mark.parametrize(
    ("flaw", "expected"), [("none", []), ("term", ["reported the term 0"]), ("join", ["joins the cluster again"])]
)
@pytest.mark.sampled(1)
def test_a_stumble_is_named_and_its_remedy_works(tmp_path, flaw, expected):
    (tmp_path / "node.py").write_text(NODE)
    command = [sys.executable, "-IS", "./node.py", "{peer_host}", "{data_dir}", flaw]
    first_command = "" if flaw == "join" else f"first_command = {json.dumps([*command, '{*join_arguments}'])}"
    (tmp_path / "s.toml").write_text(
        f'name = "s"\ncommand = {json.dumps(command)}\n{first_command}\njoin_arguments = ["{{first_address}}"]\n'
        'ports.peer = 7000\nstatus = { url = "http://{peer_address}/", leader = "leader", term = "term" }'
    )

    async def examine():
        async with spawn_cluster(ClusterSpec(system=str(tmp_path / "s.toml"), nodes=2)) as cluster:
            return await stumbles_at_restart(cluster)

    for stumble, words in zip(asyncio.run(examine()), expected, strict=True):
        assert words in stumble
