"""The interface through which the nemesis sees the clients of a run, and gives them their turns."""

from __future__ import annotations

from collections.abc import Sequence

from seatrial.harness.faults.plan import PlannedFault
from seatrial.harness.faults.round_runner import RoundClients
from seatrial.harness.faults.rounds import Rounds


class Observer:
    """The nemesis's view of the clients. This base class is for a cluster whose clients cannot be observed."""

    async def before_episode(self, first: PlannedFault) -> None:
        """Wait for the best moment to start an episode that is due, and has this first fault."""

    async def after_episode(self) -> None:
        """Examine the cluster. All faults are healed, and none starts meanwhile."""

    def on_armed(self, fault: PlannedFault) -> None:
        """React to a fault that has begun to wait for its trigger's event."""

    def before_injection(self, fault: PlannedFault) -> None:
        """React to a fault that is about to begin."""

    async def keep_reading(self, nodes: Sequence[int]) -> None:
        """Read from these nodes more often than an election can time out, until cancelled."""

    def is_serving(self, node: int) -> bool:
        """Return false if the node is known to have served no requests recently."""
        return True

    def can_write(self) -> bool:
        """Return false if the cluster has never acknowledged a write, so that a wait for one would show nothing."""
        return True

    def has_written_since(self, time_ns: int) -> bool:
        """Return false if it is known that no write has been acknowledged since this time."""
        return True

    def were_clients_idle(self, begin_ns: int, end_ns: int) -> bool:
        """Return whether the clients are known to have sent nothing for most of this time."""
        return False

    def before_retry(self, number: int) -> None:
        """Prepare for the fault with this id, which repeats one that has tested nothing."""

    def clients_for(self, rounds: Rounds) -> RoundClients | None:
        """Return the means to send the requests of rounds, or None if no workload can."""
        return None
