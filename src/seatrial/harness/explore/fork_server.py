"""A small interpreter that forks the processes of a bench's nodes. Its arguments are a socket and modules to import.

An ordinary start forks the large harness, and starts one interpreter for the subreaper and one to install the seccomp
filter. A fork of this process does both jobs, and also runs an embedded Python store. Each message on the socket is a
JSON object that describes a process to start (see `forking`), or the pid of a subreaper to wait for.

Invariant: only the standard library is imported ahead. The user's code is loaded again in each node.
"""

import contextlib
import gc
import importlib
import json
import os
import socket
import sys

from seatrial.harness.environments.local import subreaper
from seatrial.harness.environments.local.linux import seccomp_exec
from seatrial.harness.explore import embedded_host
from seatrial.lifetimes import processes as process_lifetime

TYPE_CHECKING = False  # Each imported module makes every fork slower.
if TYPE_CHECKING:
    from typing import Any

MESSAGE_BYTES = 1 << 17


def serve(control: socket.socket) -> "tuple[dict[str, Any], list[int]]":
    """Serve the harness. This returns only in the process of a new node, with its request and descriptors."""
    server = os.getpid()
    while True:
        message, descriptors, _, _ = socket.recv_fds(control, MESSAGE_BYTES, 4)
        if not message:
            sys.exit()
        request = json.loads(message)
        if isinstance(request, int):
            control.send(b"%d" % os.waitstatus_to_exitcode(os.waitpid(request, 0)[1]))
        elif child := os.fork():
            for descriptor in descriptors:
                os.close(descriptor)
            control.send(b"%d" % child)
        else:
            control.close()
            _fork_below_subreaper(server, report=descriptors[0])
            return request, descriptors[1:]


def _fork_below_subreaper(server: int, report: int) -> None:
    """Become the subreaper of a new process, and return in that process."""
    os.setsid()
    parent = process_lifetime.fork_below_subreaper(server, report, lambda: subreaper.main(report))
    os.close(report)
    process_lifetime.die_with_parent(parent)


def run_node(request: "dict[str, Any]", descriptors: list[int]) -> None:
    _move(descriptors[0], 1)
    _move(descriptors[1], 2)
    os.chdir(request["directory"])
    for name, value in request["environment"].items():
        if value is None:
            del os.environ[name]
        else:
            os.environ[name] = value
    if request["filter"]:
        _install_filter(descriptors[2], *request["filter"])
    argv = request["argv"]
    if pipes := request["pipes"]:
        _move(os.open(f"{pipes}/in", os.O_RDONLY), 0)
        _move(os.open(f"{pipes}/out", os.O_WRONLY), 1)
    if argv[:2] == [sys.executable, embedded_host.__file__]:
        sys.argv = argv[1:]
        embedded_host.serve(*argv[2:])
        return
    seccomp_exec.restore_signals()
    try:
        os.execvp(argv[0], argv)
    except OSError as error:
        sys.exit(f"cannot start {argv[0]}: {error.strerror}")


def _install_filter(descriptor: int, registration: str, scope: str) -> None:
    with socket.socket(fileno=descriptor) as supervisor:
        listener = seccomp_exec.lay(scope)
        try:
            socket.send_fds(supervisor, [registration.encode()], [listener])
        except OSError:
            os._exit(127)  # The supervisor has exited, so writing a message would block forever.
    os.close(listener)


def _move(descriptor: int, target: int) -> None:
    os.dup2(descriptor, target)
    os.close(descriptor)


def main() -> None:
    for module in sys.argv[2:]:
        with contextlib.suppress(ImportError):  # The store may import it only on another platform.
            importlib.import_module(module)
    gc.freeze()
    run_node(*serve(socket.socket(fileno=int(sys.argv[1]))))
