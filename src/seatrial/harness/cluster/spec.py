"""The specification of a cluster to start.

Invariant: equal specs start clusters that differ only in addresses, process IDs and timing.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from seatrial.harness.cluster.machine_faults import GUARDED, NEEDS, NO_RINGS
from seatrial.harness.cluster.node import NODES_MAX as NODES_MAX
from seatrial.inputs.suggestions import unknown_name_message

ENVIRONMENTS = ("local", "netns")


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterSpec:
    """The system, size, environment and settings of a cluster.

    Attributes:
        system: A driver's name, such as `own` or `etcd`, or the path of a TOML file (see `drivers.toml_driver`).
        version: The system's version. None uses the installed one.
        environment: "local" for loopback, or "netns" for a network namespace per node.
        options: The driver's options.
        links: Whether "local" nodes communicate through proxies, which network faults need.
        needs: The capabilities from `machine_faults.NEEDS` that faults will use. Some must be set up at startup.
        clients: Whether clients also reach the nodes through proxies.
        forwards_clients: Whether the exact engine takes the place of those proxies. It can only cut and delay.
        reads_messages: Whether the proxies prepare for message filters, if the system describes its messages.
        well_known: Whether those proxies listen on 127.0.0.1 at the system's usual ports. If these are taken, multiples
            of 10,000 are added. A reused directory gets the same ports as before.
        directory: The run directory. None creates a temporary one, which is removed at the end.
        keep_logs_in: A directory to create for the nodes' logs if they fail to start.
    """

    system: str = "own"
    nodes: int = 3
    version: str | None = None
    environment: str = "local"
    options: Mapping[str, Any] = field(default_factory=dict)
    links: bool = True
    needs: Collection[str] = ()
    clients: bool = False
    forwards_clients: bool = False
    reads_messages: bool = True
    well_known: bool = False
    seed: int = 0
    directory: Path | None = None
    keep_logs_in: Path | None = None
    start_timeout: float = 20.0  # seconds for a node to respond after its start

    def __post_init__(self) -> None:
        if not 1 <= self.nodes <= NODES_MAX:
            raise ValueError(f"a cluster has 1 to {NODES_MAX} nodes, not {self.nodes}")
        if self.environment not in ENVIRONMENTS:
            raise ValueError(unknown_name_message("environment for processes", self.environment, ENVIRONMENTS))
        for need in self.needs:
            if need not in (*NEEDS, NO_RINGS, GUARDED):
                raise ValueError(unknown_name_message("need", need, NEEDS))

    @property
    def has_namespaces(self) -> bool:
        """Whether each node has its own network namespace."""
        return self.environment == "netns"
