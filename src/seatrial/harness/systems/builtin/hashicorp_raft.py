"""Registers on the Go library hashicorp/raft. The program hashicorp-raft/main.go is built with go.

seatrial run --system hashicorp-raft --faults kill,partition
"""

from pathlib import Path
from typing import Any

import httpx

from seatrial.api import Driver, Node

SOURCE = Path(__file__).with_name("hashicorp-raft")


class HashicorpRaft(Driver):
    """Registers on the Go library hashicorp/raft 1.7.3; options are flags of its main.go: sync, election-timeout."""

    ports = {"peer": 7000, "forward": 7100, "http": 8000}
    failover_time = 2
    client_ports = ("http",)

    def unavailable(self) -> str | None:
        return f"there is no version {self.version}: hashicorp-raft/go.mod names it" if self.version else None

    def packages(self) -> dict[str, Any]:
        return {"go": {str(SOURCE): "hashicorp-raft"}}

    def start(self, node: Node) -> list[object]:
        def known(port: str) -> str:
            return ",".join(f"{other}={node.peer(other, port)}" for other in node.peers)

        return [
            *("hashicorp-raft", "-node", node.id, "-data", node.directory, "-http", node.address("http")),
            *("-peers", known("peer"), "-forward", known("forward")),
            *(f"-{name}={value}" for name, value in self.options.items()),
        ]

    async def leader(self, node: Node) -> int | None:
        async with httpx.AsyncClient(trust_env=False) as http:
            answer = await http.get(f"http://{node.address('http')}/status")
        return int(answer.json()["leader"] or 0) or None
