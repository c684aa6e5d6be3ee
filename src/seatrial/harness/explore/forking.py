"""Starts the nodes of a bench through `fork_server`, which costs a fraction of an ordinary start.

Forks share one hash seed and one address layout, which could hide a bug or cause one. The recording and the
confirmation of a finding therefore use ordinary starts, except for a shell command, which replaces its fork.
"""

from __future__ import annotations

import json
import os
import socket
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, cast

from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.environments.local.linux import disk_faults, seccomp_exec
from seatrial.harness.environments.local.node_tree import NodeTree, read_main_pid
from seatrial.harness.environments.local.nodes import clean_environment
from seatrial.harness.environments.local.process import Processes
from seatrial.harness.explore import fork_server
from seatrial.harness.explore.embedded import REDIRECT, ClassStore

NAME: Final = "the fork server"
ANSWER_S: Final = 30.0
FILTER: Final = (*disk_faults.PYTHON, seccomp_exec.__file__)


class ForkServer:
    """The harness's end of the fork server of one cluster. The server starts at its first use."""

    def __init__(self, cluster: ProcessCluster) -> None:
        self._cluster = cluster
        self._environment = clean_environment({})
        self._socket: socket.socket | None = None

    @contextmanager
    def in_use(self) -> Iterator[None]:
        """Fork the nodes that start during the block."""
        previous, self._cluster.spawn_tree = self._cluster.spawn_tree, self._spawn_tree
        try:
            yield
        finally:
            self._cluster.spawn_tree = previous

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()

    def _start(self) -> socket.socket:
        driver = self._cluster.driver
        logs = self._cluster.run.root / "fork-server"
        root = Path(fork_server.__file__).parents[fork_server.__name__.count(".")]
        code = f"import sys; sys.path.append({str(root)!a}); from {fork_server.__name__} import main; main()"
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with theirs:
            arguments = ["-c", code, str(theirs.fileno())]
            argv = [*disk_faults.PYTHON, *arguments]
            if isinstance(driver, ClassStore):
                argv = [sys.executable, *arguments, *driver.standard_imports()]
            self._cluster.processes.spawn(
                NAME, argv, environment=self._environment, cwd=logs, logs=logs, inherited=[theirs.fileno()]
            )
        ours.settimeout(ANSWER_S)
        return ours

    def ask(self, request: object, descriptors: Sequence[int] = ()) -> int:
        """Send a request, and return the number in the response. Raises ClusterError."""
        self._socket = self._socket or self._start()
        try:
            socket.send_fds(self._socket, [json.dumps(request).encode()], descriptors)
            return int(self._socket.recv(32))
        except (OSError, ValueError) as error:
            self._socket.close()  # A late response must not be taken for that of the next request.
            raise ClusterError(f"{NAME} does not respond: {error}") from error

    def _spawn_tree(
        self,
        processes: Processes,
        name: str,
        argv: Sequence[str],
        *,
        environment: dict[str, str],
        logs: Path,
        inherited: Sequence[int],
        namespace: Sequence[int],
    ) -> NodeTree:
        assert not namespace, "a bench has no network namespaces"
        changes = dict.fromkeys(self._environment.keys() - environment.keys())
        changes.update(environment.items() - self._environment.items())
        request = _request(argv, logs, filtered=bool(inherited)) | {"environment": changes}
        reports, report = os.pipe()
        try:
            with (logs / "stdout.log").open("ab") as stdout, (logs / "stderr.log").open("ab") as stderr:
                starts = {Path(log.name): log.tell() for log in (stderr, stdout)}
                pid = self.ask(request, [report, stdout.fileno(), stderr.fileno(), *inherited])
        except BaseException:
            os.close(reports)
            raise
        finally:
            os.close(report)
        child = cast("subprocess.Popen[bytes]", _Subreaper(self, pid))
        tree = NodeTree(name, child, starts, processes.on_exit, reports, read_main_pid(reports))
        processes.add(tree)
        return tree


class _Subreaper:
    """A child of the fork server, with the members of `Popen` that `NodeTree` uses."""

    def __init__(self, server: ForkServer, pid: int) -> None:
        self._server = server
        self.pid = pid

    def wait(self) -> int:
        try:
            return self._server.ask(self.pid)
        except ClusterError:  # The cluster reports the server's exit as a failure of the harness.
            return 1


def _request(argv: Sequence[str], logs: Path, *, filtered: bool) -> dict[str, Any]:
    """Take the wrappers off a node's command, and describe their work, which the fork does itself."""
    request: dict[str, Any] = {"directory": str(logs.absolute()), "filter": None, "pipes": None}
    if filtered:
        assert tuple(argv[: len(FILTER)]) == FILTER
        _, registration, scope, *argv = argv[len(FILTER) :]
        request["filter"] = [registration, scope]
    if tuple(argv[: len(REDIRECT)]) == REDIRECT:
        request["directory"], request["pipes"], *argv = argv[len(REDIRECT) :]
    return request | {"argv": list(argv)}
