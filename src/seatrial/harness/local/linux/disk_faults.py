"""Holds and refuses the calls of nodes to their disks, by a process of its own (`call_answers`).

Rule: nodes that were started through `wrap`, or watched since, can be hit, and only while a rule lasts.
"""

from __future__ import annotations

import asyncio
import errno
import itertools
import json
import os
import socket
import subprocess
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from functools import cache
from pathlib import Path
from typing import Any

from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.cluster.machine_faults import CallKind
from seatrial.harness.cluster.shield import to_the_end
from seatrial.harness.local.linux import seccomp_attach, seccomp_exec, seccomp_supervisor
from seatrial.harness.local.process import Processes

PYTHON = (sys.executable, "-I", "-S")
ANSWER_S = 10.0  # of a process that answers within a millisecond; a busy machine takes its time
NAME = "the process that answers for disks"


@cache
def unavailable() -> str | None:
    """Why this machine cannot do it; found out by trying."""
    tried = subprocess.run([*PYTHON, seccomp_exec.__file__], capture_output=True, text=True, timeout=ANSWER_S)
    return tried.stderr.strip() or None


class DiskCalls:
    """Those of one cluster's nodes."""

    def __init__(self, processes: Processes, logs: Path) -> None:
        self._socket, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._socket.setblocking(False)
        with theirs:
            argv = [*PYTHON, seccomp_supervisor.__file__, str(theirs.fileno())]
            processes.spawn(NAME, argv, environment={}, cwd=logs.parent, logs=logs, inherited=[theirs.fileno()])
        self.inherited = [self._socket.fileno()]  # what a wrapped command needs
        self._numbers = itertools.count(1)
        self._hit: dict[int, int] = {}  # each rule's node
        self._asking = asyncio.Lock()

    def close(self) -> None:
        self._socket.close()

    def wrap(self, node: int, directory: Path, argv: Sequence[str], *, lasting: bool) -> list[str]:
        """The command that starts the node so that its calls on files below this directory can be hit.

        lasting: whether its power can fail, which takes a look at each write.
        """
        who = _who(node, directory, lasting=lasting)
        return [*PYTHON, seccomp_exec.__file__, str(self._socket.fileno()), who, *argv]

    async def watch(self, node: int, directory: Path, processes: Sequence[int], *, lasting: bool) -> None:
        """The same for a node that runs: these are its processes."""
        for process in processes:
            try:
                listener = await to_the_end(asyncio.to_thread(seccomp_attach.attach, process))
            except ProcessLookupError:
                continue
            except OSError as error:
                if error.errno != errno.EBUSY:  # it is watched
                    raise ClusterError(f"the calls of node {node} cannot be held: {error.strerror}") from error
                continue
            try:
                socket.send_fds(self._socket, [_who(node, directory, lasting=lasting).encode()], [listener])
            finally:
                os.close(listener)
        if lasting:
            await self._ask({"remember": node})

    def is_hit(self, node: int) -> bool:
        """Whether a rule is about this node now."""
        return node in self._hit.values()

    async def power_off(self, node: int, written_back_s: float) -> int:
        """Take back what the node, which has ended, wrote in these last seconds and did not sync; how many writes."""
        return int((await self._ask({"power_off": node, "written_back_s": written_back_s}))["lost"])

    @asynccontextmanager
    async def hit(self, node: int, on: CallKind, **how: float | str) -> AsyncIterator[list[int]]:
        """Do it to the node's calls; afterwards the list has how many there were.

        on, how: as the fields of `call_answers.Rule`.  Raises ClusterError.
        """
        number = next(self._numbers)
        found: list[int] = []
        await self._ask({"add": {"id": number, "node": node, "on": on, **how}})
        self._hit[number] = node
        try:
            yield found
        finally:
            del self._hit[number]
            found.append((await self._ask({"remove": number}))["hit"])

    async def _ask(self, request: dict[str, Any]) -> dict[str, Any]:
        return await to_the_end(self._exchange(json.dumps(request).encode()))

    async def _exchange(self, request: bytes) -> dict[str, Any]:
        loop = asyncio.get_running_loop()
        try:
            async with asyncio.timeout(ANSWER_S), self._asking:
                await loop.sock_sendall(self._socket, request)
                answer = await loop.sock_recv(self._socket, seccomp_supervisor.MESSAGE_BYTES)
        except OSError as error:  # TimeoutError among them
            raise ClusterError(f"{NAME} does not answer: {error or 'timeout'}") from error
        if not answer:
            raise ClusterError(f"{NAME} has ended")
        return dict(json.loads(answer))


def _who(node: int, directory: Path, *, lasting: bool) -> str:
    """The fields of `call_answers.Node`."""
    return json.dumps({"node": node, "directory": str(directory.resolve()), "lasting": lasting})
