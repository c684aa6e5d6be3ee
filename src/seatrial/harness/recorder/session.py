"""Puts a recorder between the clients of a cluster and its nodes."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from dataclasses import dataclass
from itertools import cycle
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.cluster.links import client_proxy
from seatrial.harness.cluster.node import Address, Node
from seatrial.harness.cluster.ports import claim_for_clients
from seatrial.harness.drivers.toml_client import login_of
from seatrial.harness.drivers.toml_schema import ClientTable, SystemFile, load
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.environments.local.primary import primary_of
from seatrial.harness.operations.recorded.file import FILE_BYTES_MAX
from seatrial.harness.operations.resp.commands import describe
from seatrial.harness.operations.resp.connection import PROBE, Connection, Login
from seatrial.harness.operations.resp.framing import is_error
from seatrial.harness.recorder.relay import Recorder
from seatrial.harness.recorder.resp_tap import KeyFinder
from seatrial.harness.recorder.summary import summary_of
from seatrial.harness.recorder.upstream import ELECTION_S, PAUSE_S, Router
from seatrial.inputs.plugins import PlainError
from seatrial.output_files import can_be_read_back, obstacle_to_output
from seatrial.text.terminal import printable
from seatrial.text.wording import plural

ADDRESS_VARIABLE: Final = "SEATRIAL_ADDRESS"
DESCRIPTION_S: Final = 20.0
PROBE_S: Final = 2.0


@dataclass(frozen=True)
class RecordingSession:
    """The recording `path` of the system that `file` describes."""

    path: Path
    file: Path
    system: SystemFile

    @classmethod
    def of(cls, path: Path, system_name: str, *, may_replace: bool = False) -> RecordingSession:
        """Raises ValueError if the system cannot be recorded."""
        file = Path(system_name)
        if file.suffix != ".toml":
            raise ValueError(f"--record requires a system file, as in --system store.toml, not {system_name!r}")
        if path.is_dir() or not path.parent.is_dir() or path.resolve() == file.resolve():
            raise ValueError(f"--record {path}: give the name of a new file in an existing directory")
        if obstacle := obstacle_to_output(path):
            raise ValueError(f"--record {path}: {obstacle}")
        if can_be_read_back(path) and path.stat().st_size and not may_replace:
            raise ValueError(f"--record {path}: the file exists; give another name, or pass --replace-recording")
        system, problems, _ = load(file, needs_peer=True)
        if not (problems or system.speaks_resp or str(system.endpoints.get("http")).startswith("http://")):
            raise ValueError(
                f'--record requires that {file} has an http:// address under [endpoints], or protocol = "resp" under '
                "[client]"
            )
        return cls(path, file, system)

    @asynccontextmanager
    async def recording(self, cluster: ProcessCluster) -> AsyncIterator[Address]:
        """Record during the block, and then print the summary. Yield the address for clients. Raises ClusterError."""
        nodes = list(map(cluster.addresses, cluster.nodes))
        primary = cluster.addresses(await primary_of(cluster) or cluster.nodes[0])
        port, table, router = self._port(primary), self.system.client or ClientTable(), None
        if len(nodes) > 1 and not cluster.driver.tells_leader:
            if self.system.speaks_resp:
                primary = await _node_that_writes(nodes, port, login_of(table)) or primary
            else:
                router = Router(nodes, port, table.refused)
        recorder = Recorder(self.path, await self._key_finder(primary.address(port)), router)
        async with recorder.running(), AsyncExitStack() as stack:
            if port in primary.clients and cluster.client_proxies:
                for node in nodes:
                    address = await recorder.listen(Address("127.0.0.1", 0), node.address(port))
                    await cluster.client_proxies.server.update(client_proxy(node.id, port), upstream=str(address))
                yield Address.of(primary.clients[port])
            else:
                claimed = stack.enter_context(closing(claim_for_clients({port: cluster.driver.ports[port]}, 1)))
                yield await recorder.listen(Address.of(claimed.by_node[1][port]), primary.address(port))
        print(printable("\n".join(self._report(recorder))), file=sys.stderr, flush=True)

    def _port(self, node: Node) -> str:
        if self.system.client and self.system.speaks_resp:
            return self.system.client.port
        for name, address in node.ports.items():
            if str(address) == urlsplit(node.http or "").netloc:
                return name
        raise ClusterError(f"--record requires that http under [endpoints] is at a port of the node, not {node.http}")

    async def _key_finder(self, address: Address) -> KeyFinder | None:
        if not (self.system.client and self.system.speaks_resp):
            return None
        login = login_of(self.system.client)
        try:
            async with asyncio.timeout(DESCRIPTION_S):
                with closing(await Connection.open(address, login)) as connection:
                    commands = await describe(connection.exchange)
        except (OSError, ValueError, PlainError) as error:
            raise ClusterError(f"cannot ask {address} for its commands: {error or 'it did not answer'}") from error
        if not commands:
            raise ClusterError("--record requires a RESP server that names its keys in its reply to COMMAND")
        return KeyFinder(commands, address, login)

    def _report(self, recorder: Recorder) -> Iterator[str]:
        if recorder.unparsed:
            connections = plural(recorder.unparsed, "connection")
            yield f"warning: the rest of {connections} was not recorded; last reason: {recorder.last_error:.200}"
        if recorder.dropped:
            limit = f"{FILE_BYTES_MAX >> 20} MiB"
            yield f"warning: the last {plural(recorder.dropped, 'request')} did not fit into a recording of {limit}"
        if recorder.unanswered:
            requests = plural(recorder.unanswered, "request")
            yield f"warning: the recording lacks {requests} whose connection ended before the response"
        if not recorder.requests:
            yield f"warning: no request was recorded, so {self.path} was not written; send them to ${ADDRESS_VARIABLE}"
        elif can_be_read_back(self.path):
            yield from summary_of(self.path, self.system, self.file, recorder.credentials.headers)
        else:
            yield f"sent the recording of {plural(recorder.requests, 'request')} to {self.path}"


async def _node_that_writes(nodes: Sequence[Node], port: str, login: Login) -> Node | None:
    """Return the first RESP node that accepts the deletion of an unused key, or None if none does in time."""
    with suppress(TimeoutError):
        async with asyncio.timeout(ELECTION_S):
            for node in cycle(nodes):
                with suppress(OSError, ValueError, PlainError):
                    async with asyncio.timeout(PROBE_S):
                        with closing(await Connection.open(node.address(port), login)) as connection:
                            if not any(map(is_error, await connection.exchange([[b"DEL", PROBE[1]]]))):
                                return node
                await asyncio.sleep(PAUSE_S)
    return None
