"""A key-value store on the Go library hashicorp/raft. The driver compiles it from hashicorp-raft/main.go.

seatrial run --system hashicorp-raft --faults kill,partition
"""

from collections.abc import Collection
from pathlib import Path
from typing import Any

from seatrial.api import Driver, MessageFormat, Node, Service, Status, http_request
from seatrial.systems.documented import POWER, lost_in
from seatrial.systems.hashicorp_messages import split

SOURCE = Path(__file__).with_name("hashicorp-raft")


class HashicorpRaft(Driver):
    """Registers on the Go library hashicorp/raft 1.7.3; options are the flags of its main.go, such as sync."""

    program = "hashicorp-raft"
    version_command = (program, "--version")
    ports = {"peer": 7000, "forward": 7100, "http": 8000}
    service = Service("http", {"SERVER_URL": "http://{primary}"})
    default_workloads = ("kv", "set")
    failover_time = 2
    leaders_share_terms = False
    serves = "all"
    client_ports = ("http",)
    message_format = MessageFormat(split=split)
    maintenance = ("snapshot",)
    explore_options = {"trailing-logs": 0}
    tunables = {"snapshot-threshold": (None, 50), "trailing-logs": (None, 0, 20)}
    log_events = {"snapshot-transfer": "creating new snapshot", "snapshot-installed": "Installed remote snapshot"}
    added: frozenset[int] = frozenset()  # The nodes that have been added to the running cluster.

    def unavailable(self) -> str | None:
        return (
            f"version {self.version} is not available; hashicorp-raft/go.mod fixes the version"
            if self.version
            else None
        )

    def packages(self) -> dict[str, Any]:
        return {} if self.is_user_build else {"go": {str(SOURCE): "hashicorp-raft"}}

    def start(self, node: Node) -> list[object]:
        def known(port: str) -> str:
            return ",".join(f"{other}={node.peer(other, port)}" for other in node.peers)

        return [
            *(self.program, "-node", node.id, "-data", node.directory, "-http", node.address("http")),
            f"-join={node.id in self.added}",
            *("-peers", known("peer"), "-forward", known("forward")),
            *(f"-{name}={value}" for name, value in self.options.items()),
        ]

    async def status(self, node: Node) -> Status:
        status = await request("GET", node, "status")
        return Status(leader=int(status["leader"] or 0) or None, term=status["term"], applied=status["applied"])

    async def digest(self, node: Node) -> str:
        return str(await request("GET", node, "digest"))

    async def maintain(self, operation: str, node: Node) -> None:
        await request("POST", node, f"admin/{operation}/{node.id}")

    async def transfer_leadership(self, leader: Node, successor: Node) -> None:
        await request("POST", leader, f"admin/transfer/{successor.id}")

    async def remove_member(self, node: Node, leader: Node) -> None:
        await request("POST", leader, f"admin/remove/{node.id}")

    async def add_member(self, node: Node, leader: Node) -> None:
        self.added |= {node.id}
        await request("POST", leader, f"admin/add/{node.id}")

    def documented(self, anomaly: str, faults: Collection[str]) -> str | None:
        if str(self.options.get("sync")).lower() != "false":
            return None
        if lost_in(POWER, anomaly, faults):
            return "raft-boltdb documents NoSync as unsafe: the log is not synced after a write"
        if anomaly == "term-went-back" and POWER.intersection(faults):
            return "raft-boltdb documents NoSync as unsafe: the term is in the log's file, which is not synced"
        return None


async def request(method: str, node: Node, path: str) -> Any:
    response = await http_request(method, f"http://{node.address('http')}/{path}")
    if response.is_error:
        raise ConnectionError(response.text)
    return response.json()
