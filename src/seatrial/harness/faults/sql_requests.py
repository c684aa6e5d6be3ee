"""Faults of single requests to PostgreSQL and MySQL. The proxies in front of the nodes apply them.

Invariant: a fault during which a client used a connection that the proxy cannot read never counts as effective.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Mapping
from typing import Annotated, Any, ClassVar, Final

import msgspec

from seatrial.env import Rng
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.cluster.links import CLIENTS
from seatrial.harness.faults.base import Effect, Fault, node_names
from seatrial.harness.faults.targets import Target
from seatrial.inputs.wording import plural

Count = Annotated[int, msgspec.Meta(ge=1)]
SQL_ERRORS: Final = ("serialization-failure", "deadlock", "read-only")  # in the order of the toxic's attribute `error`


def speaks_sql(driver: Driver) -> bool:
    """Return whether the proxies can read the requests of the system's clients."""
    return driver.service is not None and bool(driver.service.protocol)


async def on_requests(
    cluster: Cluster, nodes: tuple[int, ...], toxic: str, attributes: Mapping[str, int], action: str
) -> AsyncGenerator[Effect, None]:
    """Apply a toxic to the SQL requests that the nodes receive. `action` describes it."""
    effect = Effect(description=f"{action} on {node_names(nodes)}")
    async with cluster.links.applied(toxic, attributes, [(CLIENTS, node) for node in nodes]) as fault:
        yield effect
    effect.counted["requests_affected"] = fault.evidence.get("requests_affected", 0)
    if unreadable := fault.evidence.get("connections_unreadable"):
        note = f"{plural(unreadable, 'connection')} could not be read; disable TLS and compression in the client"
        effect.details = {"connections_unreadable": unreadable, "note": note}
        effect.bit = None if effect.counted["requests_affected"] else False
    elif not effect.counted["requests_affected"]:
        effect.details = {"note": "no client committed a write through the target's client address"}


class DropRequest(Fault):
    """Disconnect instead of forwarding the next `count` SQL commits to each target."""

    needs: ClassVar[str] = "clients"
    targets: ClassVar[tuple[Target, ...]] = (Target.ALL,)
    takes_out: ClassVar[bool] = False
    explicit_only: ClassVar[bool] = True
    duration_range_us: ClassVar[tuple[int, int] | None] = (2_000_000, 3_000_000)
    count: Count = 1

    @classmethod
    def draw(cls, rng: Rng) -> dict[str, Any]:
        return {"count": rng.integer(1, 3)}

    def unavailable(self, cluster: Cluster) -> str | None:
        if not speaks_sql(cluster.driver):
            return f"{self.name} requires a system that speaks the protocol of PostgreSQL or MySQL"
        return super().unavailable(cluster)

    def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        return on_requests(
            cluster, nodes, "drop_request", {"count": self.count}, f"drop {plural(self.count, 'commit')}"
        )
