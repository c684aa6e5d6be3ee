"""A key-value store on the Rust library openraft. The driver compiles it from the directory openraft, or openraft-0.9.

seatrial run --system openraft --faults kill,partition
"""

import re
from pathlib import Path
from typing import Any

import httpx

from seatrial.api import Client, Driver, Failed, MessageFormat, Node, Service, Status, http_request

# The library's API changes with each minor version, so each has its own server. The values are in their Cargo.lock.
SOURCES = {"openraft": "0.10.2", "openraft-0.9": "0.9.24"}
NOT_LEADER = 421
NOT_IN_0_9 = ("transfer_leadership", "remove_member", "add_member")


class Registers(Client):
    async def read(self, key: str) -> Any:
        return await self.call("read", key)

    async def write(self, key: str, value: int) -> None:
        await self.call("write", {"Set": {"key": key, "value": str(value)}})

    async def cas(self, key: str, old: int | None, new: int) -> Any:
        command = {"key": key, "old": None if old is None else str(old), "value": str(new)}
        return await self.call("write", {"CompareAndSet": command})

    async def call(self, path: str, request: object) -> Any:
        """Post a request, and return its result. Raises Failed if it definitely had no effect."""
        try:
            response = await self.http.post(f"{self.node.http}/{path}", json=request)
        except httpx.ConnectError as error:
            raise Failed(f"not connected: {error}", reconnect=True) from error
        if response.status_code == NOT_LEADER:
            raise Failed("not the leader")
        if response.is_error:
            raise RuntimeError(response.text)
        return response.json()["Ok"]


class Openraft(Driver):
    """Registers on the Rust library openraft. Options are the flags of its main.rs, such as unconfirmed-reads."""

    program = "openraft-registers"
    default_version = SOURCES["openraft"]
    ports = {"peer": 7000, "http": 8000}
    client_ports = ("http",)
    service = Service("http", {"SERVER_URL": "http://{primary}"})
    serves = "leader"
    failover_time = 2
    leaders_share_terms = True  # openraft orders its leaders by their term and their node id.
    default_workloads = ("kv", "set")
    clients = {"kv": Registers}
    message_format = MessageFormat("http")
    maintenance = ("snapshot",)
    explore_options = {"trailing-logs": 0}
    tunables = {"snapshot-threshold": (None, 50), "trailing-logs": (None, 0, 20)}
    log_events = {"snapshot-transfer": "receiving a snapshot", "snapshot-installed": "installed a snapshot"}
    added: frozenset[int] = frozenset()  # The nodes that have been added to the running cluster.

    @property
    def is_0_9(self) -> bool:
        return (self.version or "").startswith("0.9.")

    def unavailable(self) -> str | None:
        if self.version and re.match(r"0\.[0-8]\.|0\.(9|10)\.0-", self.version):
            return f"openraft {self.version} has another API than this server uses; choose a release of 0.9 or 0.10"
        return None

    def implements(self, method: str) -> bool:
        return super().implements(method) and not (method in NOT_IN_0_9 and self.is_0_9)

    def packages(self) -> dict[str, Any]:
        if self.is_user_build:
            return {}
        source = "openraft-0.9" if self.is_0_9 else "openraft"
        versions = {} if self.version in (None, SOURCES[source]) else {"openraft": self.version}
        return {"cargo": {self.program: {"directory": str(Path(__file__).with_name(source)), "versions": versions}}}

    def start(self, node: Node) -> list[object]:
        # A node listens on its own entry of the list.
        addresses = {**node.peers, node.id: node.address()}
        return [
            *(self.program, "--node", node.id, "--data", node.directory, "--http", node.address("http")),
            *("--peers", ",".join(f"{other}={address}" for other, address in addresses.items())),
            *(["--join=true"] if node.id in self.added else []),
            *(f"--{name}={str(value).lower()}" for name, value in self.options.items()),
        ]

    async def status(self, node: Node) -> Status:
        status = await request("GET", node, "status")
        applied = status["applied"] and status["applied"]["index"]
        return Status(leader=status["leader"], term=status["term"], applied=applied, digest=str(status["digest"]))

    async def maintain(self, operation: str, node: Node) -> None:
        await request("POST", node, operation)

    async def transfer_leadership(self, leader: Node, successor: Node) -> None:
        await request("POST", leader, f"transfer/{successor.id}")

    async def remove_member(self, node: Node, leader: Node) -> None:
        await request("POST", leader, f"remove/{node.id}")

    async def add_member(self, node: Node, leader: Node) -> None:
        self.added |= {node.id}
        await request("POST", leader, f"add/{node.id}")


async def request(method: str, node: Node, path: str) -> Any:
    response = await http_request(method, f"http://{node.address('http')}/{path}")
    return response.raise_for_status().json()
