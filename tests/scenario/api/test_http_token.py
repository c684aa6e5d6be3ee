"""A test's cluster whose HTTP API requires a token or a user's password."""

from __future__ import annotations

import json
import stat
from pathlib import Path

import httpx
import pytest

from seatrial.cli.parser import run_arguments
from seatrial.harness.cluster.node import Address, Node
from seatrial.harness.drivers.own_server import OwnDriver
from seatrial.scenario import ScenarioCluster

NODE = Node(id=1, ports=dict.fromkeys(OwnDriver.ports, Address("127.0.0.1", 1)))


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.environments("local", reason="a simulated node has no socket")
@pytest.mark.cluster(nodes=1, options={"http_token": "sesame"})
async def test_only_callers_with_the_token_are_served(cluster: ScenarioCluster) -> None:
    await cluster.kv.put("greeting", "hello")
    url = f"{cluster.http_url(1)}/api/v1/kv/greeting"
    async with httpx.AsyncClient(trust_env=False, timeout=30) as http:
        assert (await http.get(url)).status_code == 401
        assert (await http.get(url, headers={"Authorization": "Bearer sesame"})).status_code == 200


@pytest.mark.slow
@pytest.mark.full
def test_a_run_with_http_users_keeps_its_credentials_private(tmp_path: Path) -> None:
    (tmp_path / "users.toml").write_text('alice = "wonderland"\n')
    (tmp_path / "token").write_text("sesame\n")
    options = (f"users_file={tmp_path}/users.toml", f"http_token_file={tmp_path}/token", "http_users=true")
    run = tmp_path / "run"
    command = [*["run", "--nodes", "1", "--workload", "kv", "--faults", "none", "--duration", "2s", "--out"], str(run)]
    assert run_arguments([*command, *(f"--option={option}" for option in options)]) == 0
    assert json.loads((run / "verdict.json").read_text())["stats"]["ok"] > 0
    files = [path for path in run.rglob("*") if path.is_file()]
    assert not [path for path in files if b"sesame" in path.read_bytes()]
    assert stat.S_IMODE((run / "nodes/1/data/groups").stat().st_mode) == 0o700


def test_the_api_is_open_by_default_and_users_alone_get_a_token_for_the_nodes(tmp_path: Path) -> None:
    assert OwnDriver().client_view(NODE).http_headers == {}
    (tmp_path / "users.toml").write_text('alice = "hers"')
    options = {"users_file": tmp_path / "users.toml", "http_users": "true"}
    assert (
        OwnDriver(options=options).client_view(NODE).http_headers
        != OwnDriver(options=options).client_view(NODE).http_headers
    )


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"http_users": "true"}, "needs users_file"),
        ({"http_token": "two words"}, "one word"),
        ({"http_token_file": "/dev/null"}, "one word"),
        ({"http_token_file": "no-such-file"}, "No such file"),
        ({"http_token": "a", "http_token_file": "b"}, "exclude each other"),
    ],
)
def test_unusable_credentials_are_rejected(options: dict[str, str], message: str) -> None:
    with pytest.raises(ValueError, match=message):
        OwnDriver(options=options).prepare_host()
