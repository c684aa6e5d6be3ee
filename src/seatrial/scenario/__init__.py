"""The API for scenario tests: a cluster with its clients, faults and history, in any environment."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from seatrial.harness.scripted.errors import (
    CheckFailed,
    InvariantViolation,
    NotSupported,
    OperationError,
    Refused,
    Unavailable,
)
from seatrial.harness.scripted.waiting import WaitTimeout, eventually, retry
from seatrial.scenario.cluster import ScenarioCluster
from seatrial.scenario.local import local

if TYPE_CHECKING:
    from seatrial.harness.environments.simulated.preload import warm
    from seatrial.scenario.simulation import Simulation, simulated

__all__ = [
    "CheckFailed",
    "InvariantViolation",
    "NotSupported",
    "OperationError",
    "Refused",
    "ScenarioCluster",
    "Simulation",
    "Unavailable",
    "WaitTimeout",
    "eventually",
    "local",
    "retry",
    "simulated",
    "warm",
]


def __getattr__(name: str) -> Any:
    """Import the simulator on first use."""
    if name == "warm":
        from seatrial.harness.environments.simulated.preload import warm

        return warm
    if name in ("Simulation", "simulated"):
        from seatrial.scenario import simulation

        return getattr(simulation, name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
