"""The interface for what differs between environments: data corruption, logs, HTTP clients and new nodes.

Invariant: an unsupported operation raises NotSupported before it changes anything, and says where it is supported.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, Literal, Protocol

from seatrial.env import Clock, Rng

EnvironmentName = Literal["sim", "local"]
DAMAGES = ("torn-tail", "truncate", "bit-flip")


# The built-in server's default options in tests. They match Kafka's defaults.
OWN_OPTIONS = {"auto_create_topics": "true"}


class EnvironmentOps(Protocol):
    """The cluster operations that are implemented differently for real processes and for the simulator."""

    env: EnvironmentName
    clock: Clock  # of the test and its clients

    def open_load_http(self) -> Any:
        """Open an HTTP client with the timeouts that workloads expect."""

    def log_tail(self, node: int, lines: int) -> str:
        """Return the last lines of the node's log."""

    async def damage(self, node: int, kind: str, rng: Rng) -> str:
        """Corrupt the data of a stopped node and return a one-line description. `kind` is one of DAMAGES."""

    async def add_node(self, node: int, members: Collection[int] = ()) -> dict[str, str]:
        """Create a node with empty storage, which is to join `members`. A built-in server is also started.

        Return the node's addresses as fields for the body of `POST /api/v1/members`.
        """
