"""No toxic that was asked for is silently absent: it is there, or the request is refused with the names there are."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

UPSTREAM = "127.0.0.1:1"
SLOW = {"type": "latency", "name": "slow", "attributes": {"latency": 300}}


def proxy(**more: Any) -> dict[str, Any]:
    return {"name": "p", "listen": "127.0.0.1:0", "upstream": UPSTREAM} | more


def toxics(server: Any) -> dict[str, Any]:
    return {toxic["name"]: toxic["attributes"] for toxic in server.ask("GET", "/proxies/p/toxics").json}


@pytest.mark.parametrize("populate", [False, True], ids=["create", "populate"])
def test_a_proxy_is_created_with_its_toxics(ours: Any, populate: bool) -> None:
    wanted = proxy(toxics=[SLOW, {"type": "timeout", "stream": "upstream"}])
    answer = ours.ask("POST", "/populate", [wanted]) if populate else ours.ask("POST", "/proxies", wanted)
    assert answer.status == 201
    assert toxics(ours) == {"timeout_upstream": {"timeout": 0}, "slow": {"latency": 300, "jitter": 0}}


def test_the_first_connection_meets_the_toxics_of_the_proxy(ours: Any, make_link: Any, tools: Any) -> None:
    link = make_link(ours)
    ours.ask(
        "POST", "/proxies", proxy(upstream=f"127.0.0.1:{link.upstream.getsockname()[1]}", toxics=[{"type": "hold"}])
    )
    link.port = int(ours.ask("GET", "/proxies/p").json["listen"].rpartition(":")[2])
    client, upstream = link.connect()
    upstream.sendall(b"x")
    assert tools.silent(client, 0.02)


def test_populating_again_restores_the_listed_toxics_and_leaves_the_others(ours: Any) -> None:
    listen = ours.ask("POST", "/proxies", proxy()).json["listen"]
    wanted = [proxy(listen=listen, toxics=[SLOW])]
    ours.ask("POST", "/proxies/p/toxics", {"type": "noop"})
    for change in (
        lambda: None,
        lambda: ours.ask("PATCH", "/proxies/p/toxics/slow", {"attributes": {"latency": 1}}),
        lambda: ours.ask("DELETE", "/proxies/p/toxics/slow"),
        lambda: ours.ask("POST", "/proxies/p/toxics", {"type": "timeout", "name": "slow"}),
    ):
        change()
        assert ours.ask("POST", "/populate", wanted).status == 201
        assert toxics(ours) == {"noop_downstream": {}, "slow": {"latency": 300, "jitter": 0}}


def test_populating_enables_and_disables_where_it_says_so(ours: Any) -> None:
    wanted = proxy(listen=ours.ask("POST", "/proxies", proxy()).json["listen"])
    for said, enabled in ((False, False), (None, False), (True, True), (None, True)):
        answer = ours.ask("POST", "/populate", [wanted | {"enabled": said}])
        assert answer.json["proxies"][0]["enabled"] is enabled


def test_an_update_adds_toxics_that_are_new_to_the_proxy(ours: Any) -> None:
    ours.ask("POST", "/proxies", proxy())
    assert ours.ask("POST", "/proxies/p", {"toxics": [SLOW]}).status == 200
    assert toxics(ours) == {"slow": {"latency": 300, "jitter": 0}}


def test_an_attribute_may_stand_beside_the_others(ours: Any) -> None:
    ours.ask("POST", "/proxies", proxy())
    ours.ask("POST", "/proxies/p/toxics", {"type": "latency", "name": "t", "latency": 1000, "Jitter": 5})
    assert toxics(ours) == {"t": {"latency": 1000, "jitter": 5}}
    ours.ask("PATCH", "/proxies/p/toxics/t", {"latency": 2000})
    assert toxics(ours) == {"t": {"latency": 2000, "jitter": 5}}


@pytest.mark.parametrize(
    ("path", "body", "said"),
    [
        (
            "/proxies/p/toxics",
            {"type": "latency", "attributes": {"latencey": 5}},
            "'latency'? There are: latency, jit",
        ),
        ("/proxies/p/toxics", {"type": "latency", "attributes": {"rate": 5}}, "'rate'; there are: latency, jitter"),
        ("/proxies/p/toxics", {"type": "latency", "toxisity": 0.5}, "did you mean 'toxicity'?"),
        (
            "/proxies/p/toxics",
            {"type": "latencey"},
            "invalid toxic type: there is no toxic 'latencey'; did you",
        ),
        ("/proxies/p/toxics", {"typ": "latency"}, "did you mean 'type'?"),
        ("/proxies/p/toxics/t", {"attributes": {"latencey": 5}}, "did you mean 'latency'?"),
        ("/proxies/p", {"enable": False}, "did you mean 'enabled'?"),
        ("/proxies/p/reset_connections", {"caler": "n1"}, "did you mean 'caller'?"),
        ("/proxies", proxy(name="q", upsteam="x"), "did you mean 'upstream'?"),
        ("/proxies", proxy(name="q", toxics={}), "toxics must be a list"),
        ("/proxies", proxy(name="q", toxics=[SLOW, {"type": "latency", "x": 1}]), "no key 'x'"),
        ("/populate", [proxy(name="q"), proxy(name="r", toxics=[{"type": "x"}])], "(in toxic 1) at proxy 2"),
    ],
)
def test_what_there_is_not_is_refused_with_the_nearest_name(ours: Any, path: str, body: Any, said: str) -> None:
    ours.ask("POST", "/proxies", proxy(toxics=[SLOW | {"name": "t"}]))
    before = ours.ask("GET", "/proxies").json
    answer = ours.ask("POST", path, body)
    assert answer.status == 400
    assert said in answer.json["error"]
    assert ours.ask("GET", "/proxies").json == before


def test_two_toxics_of_one_name_in_a_proxy_are_a_conflict(ours: Any) -> None:
    assert ours.ask("POST", "/proxies", proxy(toxics=[SLOW, SLOW])).status == 409
    assert ours.ask("GET", "/proxies").json == {}


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_configuration_file_brings_its_toxics(start_proxy: Any, tmp_path: Path, encoding: str) -> None:
    file = tmp_path / "toxiproxy.json"
    file.write_bytes(json.dumps([proxy(toxics=[SLOW])], indent=2).replace("\n", "\r\n").encode(encoding))
    process, server = start_proxy("-config", str(file))
    try:
        assert toxics(server) == {"slow": {"latency": 300, "jitter": 0}}
    finally:
        process.terminate()
        process.communicate(timeout=10)


@pytest.mark.full
@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "said"),
    [
        (json.dumps([proxy(toxics=[{"type": "latncy"}])]), "did you mean 'latency'?"),
        ('[{"name": "p",\n  "upstream": x}]', "line 2 column 15"),
    ],
)
def test_a_wrong_configuration_file_is_refused(tmp_path: Path, text: str, said: str) -> None:
    file = tmp_path / "toxiproxy.json"
    file.write_text(text)
    command = [sys.executable, "-m", "seatrial.harness.proxy", "--listen", "127.0.0.1:0", "-config", str(file)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 64
    assert said in done.stderr
