"""The harness's side of the network of namespaces: where its nodes start, and what is done to their links."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import socket
import subprocess
import sys
from collections.abc import AsyncIterator, Mapping, Sequence
from functools import cache
from itertools import permutations
from pathlib import Path
from typing import Any, Final

from seatrial.harness.cluster.connectivity import Cuts, Link
from seatrial.harness.cluster.errors import ClusterError, Unavailable
from seatrial.harness.cluster.links import CLIENTS, SEVERING, LinkFault, Links, count
from seatrial.harness.cluster.ports import split_address
from seatrial.harness.local.netns.daemon import DESCRIPTORS_MAX, MESSAGE_BYTES
from seatrial.harness.local.nodes import clean_environment
from seatrial.harness.local.process import Processes
from seatrial.inputs.cancellation import to_the_end

NAME: Final = "the network"
COMMAND: Final = (sys.executable, "-m", "seatrial.harness.local.netns")
ANSWER_S = 30.0  # of a process that answers within milliseconds; a busy machine takes its time


@cache
def unavailable() -> str | None:
    """Why this machine cannot give each node a network of its own, and what to do; found out by trying."""
    if sys.platform != "linux":
        return "network namespaces are Linux's"
    tried = subprocess.run(COMMAND, capture_output=True, text=True, timeout=ANSWER_S)
    return tried.stdout.strip() or (tried.stderr.strip() if tried.returncode else None)


class Network:
    """A namespace for each node of one cluster, and the links between them (`cluster.LinkControl`).

    clients: the proxies by which clients reach the nodes, where there are any.
    """

    def __init__(self, processes: Processes, logs: Path, seed: int) -> None:
        self.cuts = Cuts()
        self.clients: Links | None = None
        self._namespaces: dict[int, list[int]] = {}
        self._faults = 0
        self._asking = asyncio.Lock()
        self._socket, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._socket.settimeout(ANSWER_S)
        with theirs:
            self._process = processes.spawn(
                NAME,
                [*COMMAND, str(os.getpid()), str(theirs.fileno()), str(seed)],
                environment=clean_environment({}),
                cwd=logs.parent,
                logs=logs,
                inherited=[theirs.fileno()],
            )

    def close(self) -> None:
        """When the nodes have ended."""
        self._socket.close()
        for namespace in self._namespaces.values():
            for descriptor in namespace:
                os.close(descriptor)
        self._namespaces.clear()

    def namespace(self, node: int) -> Sequence[int]:
        """What the node's processes have to enter, as descriptors: its network, and the user namespace that owns it."""
        return self._namespaces[node]

    async def add_node(self, node: int, listen: Mapping[str, str]) -> None:
        """Make a namespace for a node that will listen at these addresses.  Raises ClusterError."""
        hosts = {split_address(address)[0] for address in listen.values()}
        with contextlib.ExitStack() as stack:
            doors = [stack.enter_context(_door(address)) for address in listen.values()]
            _, given = await self._ask({"add": node, "address": hosts.pop()}, [door.fileno() for door in doors])
        self._namespaces[node] = given

    # -- links

    @property
    def has_clients(self) -> bool:
        """Whether clients reach the nodes through proxies."""
        return self.clients is not None and self.clients.has_clients

    @contextlib.asynccontextmanager
    async def applied(
        self, kind: str, attributes: Mapping[str, int | float], links: Sequence[Link]
    ) -> AsyncIterator[LinkFault]:
        """Do it to all packets on these links; undo it at the end, and gather what it did."""
        if self.clients is not None and any(CLIENTS in link for link in links):
            async with self.clients.applied(kind, attributes, links) as fault:
                yield fault
            return
        known = set(permutations(self._namespaces, 2))
        for link in links:
            if link not in known:
                raise ValueError(f"there is no link {link}; the cluster has nodes {sorted(self._namespaces)}")
        self._faults += 1
        number, fault = self._faults, LinkFault(kind, tuple(links))
        if kind in SEVERING:
            self.cuts.add(links)
        try:
            await self._ask({"apply": number, "kind": kind, "attributes": dict(attributes), "links": links})
            yield fault
        finally:
            try:
                answer, _ = await self._ask({"undo": number})
            finally:
                if kind in SEVERING:
                    self.cuts.remove(links)
            for link in links:
                count(fault, link, answer["counted"].get(f"{link[0]}->{link[1]}", {}))

    async def clean(self) -> None:
        """Make every link whole, whatever was done to it."""
        if self.clients is not None:
            await self.clients.clean()
        await self._ask({"clean": True})

    async def _ask(self, request: dict[str, Any], descriptors: Sequence[int] = ()) -> tuple[dict[str, Any], list[int]]:
        async with self._asking:
            return await to_the_end(asyncio.to_thread(self._exchange, json.dumps(request).encode(), descriptors))

    def _exchange(self, request: bytes, descriptors: Sequence[int]) -> tuple[dict[str, Any], list[int]]:
        try:
            socket.send_fds(self._socket, [request], descriptors)
            answer, given, _, _ = socket.recv_fds(self._socket, MESSAGE_BYTES, DESCRIPTORS_MAX, socket.MSG_CMSG_CLOEXEC)
        except OSError as error:  # TimeoutError among them
            raise ClusterError(f"{NAME} does not answer: {error or 'timeout'}") from error
        if not answer:
            raise Unavailable(f"{NAME} has ended: {self._process.log_tail()}")
        found = dict(json.loads(answer))
        if "error" in found:
            raise ClusterError(f"{NAME}: {found['error']}")
        return found, given


def _door(address: str) -> socket.socket:
    """What clients outside connect to: bound, and not yet listening."""
    door = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
    try:
        door.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        door.bind(split_address(address))
    except OSError as error:
        door.close()
        raise ClusterError(f"{address} cannot be had for clients: {error.strerror}") from error
    return door
