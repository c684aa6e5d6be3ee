"""Chooses the targets of a plan's faults, and tracks which nodes they make unavailable.

Invariant: at most a minority of the current members is out at once, unless a fault is planned as `over_budget`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial

from seatrial.env import Rng
from seatrial.fault_traits import Trait
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.faults.base import Fault, NoTarget, choose_nodes
from seatrial.harness.faults.episodes import is_crash
from seatrial.harness.faults.plan import PlannedFault
from seatrial.harness.faults.targets import Role, Target, budget_of
from seatrial.text.wording import node_names

# The minimum pause between healing one fault and starting a fault that was waiting for it.
CALM_S = 0.3
POLL_S = 0.01


class Stopped(Exception):
    """The run ended before the fault could start."""


class Never(NoTarget):
    """This fault cannot be injected into this cluster, however long it waits."""


class Unassumed(Never):
    """The fault would leave no majority, and nothing says that the system and its checkers tolerate that."""


class Outages:
    """The nodes that the active faults of one plan have made unavailable. Faults are identified by their numbers."""

    def __init__(self, cluster: Cluster, now_ns: Callable[[], int], stop: asyncio.Event, patience_s: float) -> None:
        self.overlapped: set[int] = set()  # The faults that shared a target node with another active fault.
        self._cluster = cluster
        self._now_ns = now_ns
        self._stop = stop
        self._patience_s = patience_s
        self._out: dict[int, tuple[int, ...]] = {}
        self._planned_end_ns: dict[int, int] = {}
        self._healed_ns = 0
        self.previous: tuple[int, ...] = ()  # the nodes that were chosen last

    def release(self, number: int) -> None:
        """Give back the nodes that were chosen for a fault."""
        self._out.pop(number, None)

    def healed(self, number: int) -> None:
        """Give back the nodes of a fault that was active. The next outage starts only after a pause."""
        self.release(number)
        self._healed_ns = self._now_ns()

    async def choose(
        self, number: int, planned: PlannedFault, fault: Fault, rng: Rng, deadline_ns: int
    ) -> tuple[int, ...]:
        """Choose targets so that at most a minority is unavailable, waiting if necessary. Raises NoTarget."""
        if planned.target is Target.SAME and not self.previous:
            raise Never("it was meant for the node of an earlier fault, and none had been injected")
        choose = partial(
            choose_nodes, self._without_removed(planned, fault), self._cluster, rng, previous=self.previous
        )
        if not fault.takes_out or planned.over_budget:
            if fault.takes_out and not planned.ordered and planned.when is None:
                await self._others_healed(planned)
            targets = await choose()
            if is_crash(planned):  # A node that is down cannot crash, and waiting for it would delay the others' crash.
                targets = tuple(node for node in targets if not self._is_down(node)) or targets
            # Avoid nodes that are already unavailable, because the fault would have no effect. Explicitly named nodes
            # are always used.
            while isinstance(planned.target, str) and not fault.takes_out and self._lost().issuperset(targets):
                if self._stop.is_set():
                    raise Stopped
                if self._now_ns() >= deadline_ns:
                    break
                await asyncio.sleep(POLL_S)
                targets = await choose()
        else:
            needed = 1
            while True:
                room = await self._room(needed, deadline_ns, 0 if planned.when else CALM_S)
                targets = await choose(room=room)
                if self._hit().intersection(targets) and self._now_ns() < deadline_ns:
                    # The faults would undo each other, for example by killing a node that the other has restarted.
                    if self._stop.is_set():
                        raise Stopped
                    await asyncio.sleep(POLL_S)
                    continue
                budget = self._budget()
                left = budget - len(self._lost() - set(targets))
                if len(targets) <= left:
                    break
                if len(targets) > budget or self._now_ns() >= deadline_ns:
                    raise Never(
                        f"it would make {node_names(sorted(self._lost().union(targets)))} unavailable, "
                        f"but the {self._cluster.membership.describe()} can spare only {budget}"
                    )
                needed = len(targets)
        if fault.takes_out:
            if planned.assumes_survival:
                await self._require_survival(fault, targets)
            if others := {other for other, nodes in self._out.items() if set(nodes) & set(targets)}:
                self.overlapped |= {number, *others}
            self._out[number] = targets
            self._planned_end_ns[number] = (planned.at_us + planned.duration_us) * 1000
        if Trait.CHANGES_MEMBERS not in fault.traits:  # A change may come between two faults that belong together.
            self.previous = targets
        return targets

    def _without_removed(self, planned: PlannedFault, fault: Fault) -> Target | Role | tuple[int, ...]:
        """Return a fault's target without the nodes that are gone for good. Raises Never if it names no others."""
        if not isinstance(planned.target, tuple) or Target.REMOVED in fault.targets:
            return planned.target
        gone = [node for node in self._cluster.membership.removed if self._is_down(node) and node not in self._hit()]
        if remaining := tuple(node for node in planned.target if node not in gone):
            return remaining
        raise Never(f"{node_names(planned.target)} had been removed from the members")

    def _budget(self) -> int:
        return budget_of(len(self._cluster.membership.voters))

    async def _require_survival(self, fault: Fault, targets: tuple[int, ...]) -> None:
        """Raise Unassumed if the fault would take out a majority, and the system is not known to survive that."""
        if len(self._lost().union(targets)) <= self._budget():
            return
        await self._cluster.survival.await_first_data(fault.traits)
        if objection := self._cluster.survival.objection(fault.traits):
            raise Unassumed(objection)

    async def _others_healed(self, planned: PlannedFault) -> None:
        """Wait until the faults that should have ended by now have healed, so that no recovering node gets a new fault.

        If `planned` names specific nodes, it waits only for the faults that were planned to end before it starts.
        Raises Stopped if the plan is stopped meanwhile.
        """
        deadline_ns = self._now_ns() + int(self._patience_s * 1e9)
        while self._now_ns() < deadline_ns:
            over_by_ns = self._now_ns() if isinstance(planned.target, str) else planned.at_us * 1000
            if all(self._planned_end_ns[other] > over_by_ns for other in self._out):
                return
            if self._stop.is_set():
                raise Stopped
            await asyncio.sleep(POLL_S)

    async def _room(self, needed: int, deadline_ns: int, calm_s: float) -> int:
        """Wait until `needed` more nodes can be made unavailable without exceeding the limit, normally a minority.

        Also wait until `calm_s` seconds have passed since the last fault healed. Return how many more nodes can be made
        unavailable. Raises NoTarget at the deadline, or Stopped if the plan is stopped.
        """
        calm_ns = int(calm_s * 1e9)
        while (room := self._budget() - len(self._lost())) < needed or self._now_ns() < self._healed_ns + calm_ns:
            if self._stop.is_set():
                raise Stopped
            if self._now_ns() >= deadline_ns:
                raise NoTarget(f"nodes {sorted(self._lost())} were still down when the fault's wait for them timed out")
            await asyncio.sleep(POLL_S)
        return room

    def _is_down(self, node: int) -> bool:
        return self._cluster.node_state(node).state == "down"

    def _lost(self) -> set[int]:
        """Return the possible voters that are not running, and the nodes that an active fault makes unavailable."""
        return self._hit() | (set(self._cluster.membership.possible_voters) - set(self._cluster.running()))

    def _hit(self) -> set[int]:
        return {node for targets in self._out.values() for node in targets}
