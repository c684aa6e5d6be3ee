"""The proxy as a process: how it starts, what it says, and that it never outlives its owner."""

from __future__ import annotations

import json
import signal
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

pytestmark = pytest.mark.slow

COMMAND = [sys.executable, "-m", "seatrial.harness.proxy"]
OWNER = """
import subprocess, sys, os
child = subprocess.Popen(sys.argv[1:] + ["--parent-pid", str(os.getpid())], stdout=subprocess.PIPE)
print(child.pid, child.stdout.readline().decode(), flush=True)
sys.stdin.read()
"""


def start(*options: str, **streams: Any) -> tuple[subprocess.Popen[bytes], Any]:
    process = subprocess.Popen([*COMMAND, *options], stdout=subprocess.PIPE, stderr=subprocess.PIPE, **streams)
    assert process.stdout is not None
    return process, json.loads(process.stdout.readline())


def refusal(status: int, *options: str) -> str:
    done = subprocess.run([*COMMAND, *options], capture_output=True, text=True, timeout=60)
    assert done.returncode == status, done.stderr
    return done.stderr


def listens(address: str) -> bool:
    host, _, port = address.rpartition(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) == 0


@pytest.mark.full
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_ends_it_with_status_0(number: int) -> None:
    process, ready = start("--listen", "127.0.0.1:0", "--seed", "5")
    assert ready["event"] == "ready"
    assert (ready["seed"], ready["pid"]) == (5, process.pid)
    assert listens(ready["listen"])
    process.send_signal(number)
    _, errors = process.communicate(timeout=10)
    assert (process.returncode, errors) == (0, b"")
    assert not listens(ready["listen"])


def test_live_connections_do_not_delay_the_end(start_proxy: Any) -> None:
    process, server = start_proxy()
    with socket.create_server(("127.0.0.1", 0)) as upstream:
        target = f"127.0.0.1:{upstream.getsockname()[1]}"
        listen = server.ask("POST", "/proxies", {"name": "p", "listen": "127.0.0.1:0", "upstream": target}).json[
            "listen"
        ]
        server.ask("POST", "/proxies/p/toxics", {"type": "hold", "stream": "upstream"})
        with socket.create_connection(("127.0.0.1", int(listen.rpartition(":")[2]))) as client:
            client.sendall(b"x")
            process.terminate()
            _, errors = process.communicate(timeout=5)
    assert (process.returncode, errors) == (0, b"")


@pytest.mark.full
def test_it_goes_when_its_parent_is_killed(tools: Any) -> None:
    owner = subprocess.Popen(
        [sys.executable, "-c", OWNER, *COMMAND, "--listen", "127.0.0.1:0"],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )
    assert owner.stdout is not None
    pid, _, ready = owner.stdout.readline().decode().partition(" ")
    assert listens(json.loads(ready)["listen"])
    owner.kill()
    owner.communicate(timeout=10)
    tools.until(lambda: not Path(f"/proc/{pid}/fd").exists() or "Z" in state(pid), lambda: state(pid))
    assert not listens(json.loads(ready)["listen"])


def state(pid: str) -> str:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
    except OSError:
        return "Z"


@pytest.mark.full
def test_it_goes_when_its_stdin_ends() -> None:
    process, _ = start("--listen", "127.0.0.1:0", "--exit-on-stdin-eof", stdin=subprocess.PIPE)
    assert process.stdin is not None
    process.stdin.close()
    assert process.wait(timeout=10) == 0


def test_a_configuration_file_and_toxiproxys_own_flags(tmp_path: Path) -> None:
    config = tmp_path / "toxiproxy.json"
    config.write_text(json.dumps([{"name": "a", "listen": "127.0.0.1:0", "upstream": "127.0.0.1:1"}]))
    options = [
        "-host",
        "localhost",
        "-port",
        "0",
        "-config",
        str(config),
        "-seed=9",
        "-proxy-metrics",
        "-runtime-metrics",
    ]
    process, ready = start(*options, "-config", str(config))
    assert ready["seed"] == 9
    host, _, port = ready["listen"].rpartition(":")
    with socket.create_connection((host, int(port)), timeout=10) as api:
        api.sendall(b"GET /proxies/a HTTP/1.1\r\nConnection: close\r\n\r\n")
        assert api.recv(100).startswith(b"HTTP/1.1 200 OK")
    process.terminate()
    process.communicate(timeout=10)


@pytest.mark.full
@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (None, "cannot read --config"),
        ("{", "cannot read --config"),
        ('[{"name": "a"}]', "missing required field: upstream at proxy 1"),
        ("{}", "expected a JSON list of proxies"),
    ],
)
def test_a_bad_configuration_ends_the_start(tmp_path: Path, content: str | None, reason: str) -> None:
    config = tmp_path / "c.json"
    if content is not None:
        config.write_text(content)
    assert reason in refusal(64, "--listen", "127.0.0.1:0", "--config", str(config))


def test_a_port_in_use_ends_the_start_and_names_it() -> None:
    with socket.create_server(("127.0.0.1", 0)) as holder:
        address = f"127.0.0.1:{holder.getsockname()[1]}"
        assert f"listen tcp {address}: bind: address already in use" in refusal(69, "--listen", address)


@pytest.mark.full
@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (["--nonsense"], "unrecognized arguments"),
        (["--seed", "x"], "invalid int value"),
        (["--listen", "127.0.0.1:0", "--port", "1"], "either --listen or -host and -port"),
        (["--listen", "127.0.0.1:0", "--parent-pid", str(2**30)], "is not running"),
    ],
)
def test_bad_usage_exits_with_64(arguments: list[str], reason: str) -> None:
    assert reason in refusal(64, *arguments)


def test_a_listen_address_without_port_is_refused() -> None:
    assert "missing port in address" in refusal(69, "--listen", "localhost")
