"""What the environments do each in their own way: damage to stored data, logs, HTTP clients, new nodes.

Rule: what cannot be had raises NotSupported before anything was done, and says where it can be had.
Knows nothing of particular environments.
"""

from __future__ import annotations

from typing import Any, Literal, Protocol

from seatrial.env import Clock, Rng

Environment = Literal["sim", "local"]
DAMAGES = ("torn-tail", "truncate", "bit-flip")


OWN_OPTIONS = {"auto_create_topics": "true"}  # of system own, unless a test says otherwise: as Kafka does


class Surroundings(Protocol):
    """One environment, for one cluster."""

    @property
    def env(self) -> Environment: ...

    @property
    def clock(self) -> Clock:
        """That of the test and its clients."""

    def open_load_http(self) -> Any:
        """The HTTP client of workloads: it waits for an answer as long as they are used to."""

    def log_tail(self, node: int, lines: int) -> str:
        """The end of what the node wrote to its log."""

    async def damage(self, node: int, kind: str, rng: Rng) -> str:
        """Damage what a node that is down has stored; what was done, in a line.  kind: one of DAMAGES."""

    async def add_node(self, node: int) -> dict[str, str]:
        """Make and start a node that the cluster never had, on empty storage: it waits to be made a member.

        Its addresses, as `POST /api/v1/members` takes them.
        """
