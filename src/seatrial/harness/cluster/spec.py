"""What cluster to start, as data.

Rule: two equal specs start clusters that differ in nothing but addresses, process ids and time.
Knows nothing of how it is done.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from seatrial.harness.cluster.machine_faults import NEEDS
from seatrial.inputs.suggestions import unknown

ENVIRONMENTS = ("local", "netns")
NODES_MAX = 50


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterSpec:
    """A cluster: which system, how many nodes, where, and with which settings.

    `system`: a driver's name (`own`, `etcd`), or the path of a TOML file (drivers/template.py).
    `version`: of the system; None takes what is installed.  `options`: the driver's own, see there.
    `environment`: "local" on loopback, "netns" each node in a network namespace of its own.
    `links`: whether the nodes of "local" talk through proxies, which network faults need.
    `needs`: what faults of the nodes' machines will need, of `machines.NEEDS`: some has to be there when a node starts.
    `toxiproxy`: URL of a running Toxiproxy server to use instead of the built-in one.
    `clients`: whether clients reach the nodes through proxies as well; `well_known`: at 127.0.0.1 and the system's own
    port numbers, or 10,000 higher where these are taken, and so on, and at the same ones as before in one directory.
    `directory`: the run directory; None makes a temporary one, which is removed at the end.
    """

    system: str = "own"
    nodes: int = 3
    version: str | None = None
    environment: str = "local"
    options: Mapping[str, Any] = field(default_factory=dict)
    links: bool = True
    needs: Collection[str] = ()
    clients: bool = False
    well_known: bool = False
    toxiproxy: str | None = None
    seed: int = 0
    directory: Path | None = None
    start_timeout: float = 20.0  # seconds for a node to answer after its start

    def __post_init__(self) -> None:
        if not 1 <= self.nodes <= NODES_MAX:
            raise ValueError(f"a cluster has 1 to {NODES_MAX} nodes, not {self.nodes}")
        if self.environment not in ENVIRONMENTS:
            raise ValueError(unknown("environment for processes", self.environment, ENVIRONMENTS))
        for need in self.needs:
            if need not in NEEDS:
                raise ValueError(unknown("need", need, NEEDS))
        if self.toxiproxy is not None and self.environment == "netns":
            raise ValueError("toxiproxy makes no sense with environment netns: its packets pass no proxy")
        if self.toxiproxy is not None and not self.links:
            raise ValueError("toxiproxy makes no sense with links=False: leave one of them out")
