"""`seatrial up --on-demand`, which starts a cluster for each connection to a Unix socket.

Most of the cost of `seatrial up` is its imports. This process makes them once, and each cluster is a fork of it. It
prints one line of JSON with the name of an abstract socket. A client connects and sends one line of JSON:

    {"arguments": ["--system", "store.toml"], "directory": "/home/me/store", "environment": {"PATH": "/usr/bin"}}

The fork then is `seatrial up ARGUMENTS --json --exit-on-stdin-eof`, with the connection as its three standard streams.

Invariant: only this user's processes are served. This process ends after its standard input and all of its forks have.
"""

from __future__ import annotations

import gc
import importlib
import importlib.util
import json
import os
import secrets
import select
import signal
import socket
import struct
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final, NoReturn

import msgspec

from seatrial import __version__
from seatrial.exit_status import USAGE_ERROR, leave_threads_behind, print_error, run_command
from seatrial.harness.environments.local.nodes import http_client
from seatrial.harness.workloads.http_outcomes import open_client
from seatrial.inputs.structs import parse_struct_json
from seatrial.scenario.control.api import API_VERSION
from seatrial.scenario.control.up import SUITE_VARIABLE, host_needs, require_pipe_as_stdin

REAP_INTERVAL_S: Final = 1.0
REQUEST_TIMEOUT_S: Final = 60.0
REQUEST_BYTES_MAX: Final = 1 << 22
STOP_TIMEOUT_S: Final = 60.0
PRELOADED: Final = (
    "anyio._backends._asyncio",
    "seatrial.harness.environments.spawn",
    "seatrial.harness.output.report.html",
    "uvicorn.lifespan.off",
    "uvicorn.protocols.http.h11_impl",
)
# These programs run several test processes, which together are one run of a suite.
TEST_RUNNERS: Final = ("go", "cargo", "cargo-nextest")


class ClusterRequest(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """The line that a client sends. The directory and the environment default to those of this process."""

    arguments: list[str]
    directory: str = "."
    environment: dict[str, str] | None = None


def serve_on_demand(run_arguments: Callable[[list[str]], int]) -> int:
    """Serve until the standard input ends, and return the exit status. `run_arguments` runs a command line."""
    require_pipe_as_stdin("--on-demand")
    _preload()
    name = f"seatrial-up-{secrets.token_hex(12)}"
    forks: set[int] = set()
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(f"\0{name}")
        listener.listen(socket.SOMAXCONN)
        print(json.dumps({"version": __version__, "api": API_VERSION, "socket": name}), flush=True)
        try:
            while True:
                readable = select.select([0, listener.fileno()], [], [], REAP_INTERVAL_S)[0]
                _reap(forks)
                if 0 in readable and not os.read(0, 4096):
                    return 0
                if listener.fileno() in readable:
                    _accept(listener, forks, run_arguments)
        finally:
            listener.close()
            _wait_for(forks)


def _preload() -> None:
    """Do the work that is the same for every cluster."""
    for module in PRELOADED:
        with suppress(ImportError):  # Another version of a library may have other modules, and a fork imports those.
            importlib.import_module(module)
    if importlib.util.find_spec("sniffio") is None:  # httpcore would search the path for it at each request.
        sys.modules["sniffio"] = None  # type: ignore[assignment]
    host_needs()
    open_client()
    http_client(1.0)
    gc.freeze()


def _accept(listener: socket.socket, forks: set[int], run_arguments: Callable[[list[str]], int]) -> None:
    with listener.accept()[0] as connection:
        client, user, _ = struct.unpack("iII", connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
        if user != os.geteuid():
            return
        if pid := os.fork():
            forks.add(pid)
            return
        try:
            listener.close()
            os.setsid()  # If the tests' whole process group is killed, the fork can still keep the logs.
            for descriptor in (0, 1, 2):
                os.dup2(connection.fileno(), descriptor)
            connection.close()
            _exit(run_command(lambda: _run_cluster(client, run_arguments)))
        finally:
            os._exit(1)


def _exit(status: int) -> NoReturn:
    """End a fork without returning into the frames of its parent."""
    import atexit

    leave_threads_behind(status)
    atexit._run_exitfuncs()
    os._exit(status)


def _run_cluster(client: int, run_arguments: Callable[[list[str]], int]) -> int:
    sys.argv[1:] = ["up", "--json"]  # With these words, an error is also printed as JSON.
    try:
        request = parse_struct_json(_read_line(), ClusterRequest)
    except ValueError as error:
        print_error(f"invalid request for a cluster: {error}", "invalid-input")
        return USAGE_ERROR
    os.chdir(request.directory)
    if request.environment is not None:
        os.environ.clear()
        os.environ.update(request.environment)
    os.environ.setdefault(SUITE_VARIABLE, _suite_of(client))
    return run_arguments(["up", "--json", "--exit-on-stdin-eof", *request.arguments])


def _read_line() -> bytes:
    line = b""
    while not line.endswith(b"\n"):
        if not select.select([0], [], [], REQUEST_TIMEOUT_S)[0] or not (data := os.read(0, 1 << 16)):
            raise ValueError("expected one line of JSON")
        if len(line := line + data) > REQUEST_BYTES_MAX:
            raise ValueError(f"it is longer than {REQUEST_BYTES_MAX} bytes")
    return line


def _suite_of(client: int) -> str:
    """Identify the run of a suite: the `go test` or `cargo test` that has started the client, or else the client."""

    def inspect(pid: int) -> tuple[str, int, str]:
        head, _, tail = Path(f"/proc/{pid}/stat").read_text(errors="replace").rpartition(")")
        fields = tail.split()
        return head.partition("(")[2], int(fields[1]), f"{pid} {fields[19]}"  # the name, the parent and the start time

    try:
        boot = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
        _, parent, own = inspect(client)
        name, _, of_parent = inspect(parent) if parent else ("", 0, "")
    except OSError:  # The client is hidden from this process.
        return f"server {os.getppid()} {_STARTED}"
    return f"{boot} {of_parent if name in TEST_RUNNERS else own}"


_STARTED: Final = time.time_ns()


def _reap(forks: set[int]) -> None:
    forks -= {pid for pid in forks if os.waitpid(pid, os.WNOHANG)[0]}


def _wait_for(forks: set[int]) -> None:
    """Wait until the forks have stopped their clusters. If one is killed, its helpers remove its nodes and files."""
    deadline = time.monotonic() + STOP_TIMEOUT_S
    _reap(forks)
    while forks and time.monotonic() < deadline:
        time.sleep(0.02)
        _reap(forks)
    for pid in forks:
        os.kill(pid, signal.SIGKILL)
