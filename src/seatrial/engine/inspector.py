"""Examines the nodes' processes while the engine is stopped. `native/inspection/inspector.c` describes the protocol."""

from __future__ import annotations

import os
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from seatrial.engine.blocks.symbols import add_go_symbols

PACKET_BYTES: Final = 8192
CONNECT_TIMEOUT_S: Final = 600  # gdb reads the program's symbols first.
POLL_S: Final = 0.2
# Programs that usually only start the one of interest.
WRAPPERS: Final = frozenset({"sh", "dash", "bash", "busybox", "timeout", "tini", "dumb-init", "sleep", "tee"})
# The libraries that the engine adds to each process, by the names under which gdb looks for them.
LIBRARIES: Final = {"preload.so": "/seatrial/preload.so", "linux-vdso.so.1": "/seatrial/vdso"}


class CannotInspect(Exception):
    """The wanted process or the debugger is not available. The message says why."""


class _EngineEnded(Exception):
    """The engine's report has the reason."""


@dataclass(frozen=True, slots=True)
class Process:
    """A process of a node. Its ID and its program's path are those inside the sandbox."""

    node: int
    pid: int
    program: str
    arguments: tuple[str, ...]

    @property
    def name(self) -> str:
        return Path(self.program).name

    def __str__(self) -> str:
        return f"process {self.pid} ({' '.join(self.arguments).strip()[:100]})"


class Inspector:
    """The connection to a stopped engine."""

    def __init__(self, channel: socket.socket) -> None:
        self._channel = channel
        self.processes: list[Process] = []
        self._list_processes()

    def _list_processes(self) -> None:
        self.processes.clear()
        for packet in iter(self._receive, b"end"):
            if packet == b"done":
                raise CannotInspect("the node is down at this time, and the engine of this bundle cannot wait for it")
            node, pid, program, *arguments = os.fsdecode(packet).rstrip("\0").split("\0")
            if not any(Path(argument).stem == "subreaper" for argument in arguments):
                self.processes.append(Process(int(node), int(pid), program, tuple(arguments)))

    def is_running(self, node: int) -> bool:
        return any(each.node == node for each in self.processes)

    def await_start(self, node: int) -> None:
        """Continue the run until the node has started a program other than a wrapper, such as a shell."""
        while not any(process.node == node and process.name not in WRAPPERS for process in self.processes):
            # The protocol requires a descriptor with each request, although `wait` does not use it.
            with open(os.devnull) as nothing:  # noqa: PTH123
                socket.send_fds(self._channel, [f"wait {node}".encode()], [nothing.fileno()])
            try:
                self._list_processes()  # This waits for the engine's response, and updates `self.processes`.
            except _EngineEnded:
                raise CannotInspect(f"node {node} is down at this time, and the run does not start it again") from None

    def matching(self, node: int | None, wanted: str | None) -> list[Process]:
        """Return a node's processes with this ID or this text in their command, the likeliest server first."""
        running = [each for each in self.processes if node in (None, each.node)]
        if not running:
            nodes = ", ".join(map(str, sorted({each.node for each in self.processes}))) or "none"
            subject = "no node is" if node is None else f"node {node} is not"
            raise CannotInspect(f"{subject} running at this time (running nodes: {nodes})")
        found = [each for each in running if str(each.pid) == wanted]
        found = found or [each for each in running if (wanted or "") in " ".join(each.arguments)]
        if not found:
            raise CannotInspect(f"--process {wanted} matches none of: {', '.join(map(str, running))}")
        return sorted(found, key=lambda each: (each.node, each.name in WRAPPERS, each.pid))

    def write_core(self, process: Process, path: Path) -> None:
        self._write(f"core {process.pid}", path)

    def copy_program(self, process: Process, directory: Path) -> Path:
        """Copy the process's program and the engine's libraries into a directory, and return the program's path."""
        directory.mkdir(parents=True, exist_ok=True)
        for name, source in (LIBRARIES | {process.name: f"/proc/{process.pid}/exe"}).items():
            self._write(f"copy {source}", directory / name)
        add_go_symbols(directory / process.name)
        (directory / process.name).chmod(0o755)
        return directory / process.name

    def start_gdb(self, process: Process, command: Sequence[str], more: Sequence[str]) -> subprocess.Popen[bytes]:
        """Start gdb on a process, and return once it is connected. `more` follows the argument that connects it."""
        with tempfile.TemporaryDirectory(dir="/tmp") as private, socket.socket(socket.AF_UNIX) as listener:
            listener.bind(f"{private}/gdb")
            listener.listen()
            connect = ["-iex", f"set remotetimeout {CONNECT_TIMEOUT_S}", "-ex", f"target remote {private}/gdb"]
            gdb = subprocess.Popen([*command, *connect, *more])
            with _accept(listener, gdb) as connection:
                socket.send_fds(self._channel, [f"gdb {process.pid}".encode()], [connection.fileno()])
        return gdb

    def _write(self, request: str, path: Path) -> None:
        with path.open("wb") as file:
            socket.send_fds(self._channel, [request.encode()], [file.fileno()])
        self._receive()

    def _receive(self) -> bytes:
        packet = self._channel.recv(PACKET_BYTES)
        if not packet:
            raise _EngineEnded
        return packet


def gdb_command(program: Path, sysroot: Path) -> list[str]:
    """Return the start of a command that makes gdb read a program from `copy_program` with the run's libraries."""
    settings = ["-iex", f"set sysroot {sysroot}", "-iex", f"set solib-search-path {program.parent}"]
    return ["gdb", "-q", *settings, str(program)]


def _accept(listener: socket.socket, gdb: subprocess.Popen[bytes]) -> socket.socket:
    listener.settimeout(POLL_S)
    deadline = time.monotonic() + CONNECT_TIMEOUT_S
    while gdb.poll() is None and time.monotonic() < deadline:
        with suppress(TimeoutError):
            return listener.accept()[0]
    gdb.kill()
    raise CannotInspect(f"gdb did not connect to the replay, and ended with status {gdb.wait()}")


@contextmanager
def inspecting(action: Callable[[Inspector], None]) -> Iterator[int]:
    """Yield the value for `Settings.inspector`. If the engine stops, `action` runs in a thread. Raises its errors."""
    ours, engines = socket.socketpair(type=socket.SOCK_SEQPACKET)

    def serve() -> None:
        with ours, suppress(_EngineEnded):
            action(Inspector(ours))

    with ThreadPoolExecutor(1) as pool, engines:
        done = pool.submit(serve)
        yield engines.fileno()
    done.result()
