"""Generates episodes in which a minority stays away until the other nodes accept writes, or the time for that is up.

Followers first go down briefly, which shows whether the system can do without them. A brief outage of the leader then
makes one of them lead. A system that keeps serving ends each outage at once, so only one that does not has to wait.
The leader is then asked to hand over to a follower that is down, which must not stop the others either. Finally, nodes
are paused and isolated, because a silent peer is harder to detect than a dead one, and each node is away once.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from seatrial.env import Rng
from seatrial.fault_traits import Trait
from seatrial.harness.faults.episodes import (
    FAILOVERS,
    PAUSE_US,
    Episode,
    Scope,
    Setting,
    end_us,
    is_crash,
    is_cut,
    untargeted,
)
from seatrial.harness.faults.operations import TransferLeadership
from seatrial.harness.faults.plan import Load, PlannedFault
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.targets import Target, budget_of
from seatrial.harness.faults.triggers import Trigger

NAME: Final = "minority"
WRITES: Final = 6
WRITES_AROUND_TRANSFER: Final = 20  # Some of them are acknowledged before the transfer begins.
TURNS_PER_FOLLOWER: Final = 2  # on average, because each outage picks a random one
MARGIN: Final = 1.1


def draw_minority(scope: Scope, rng: Rng) -> Episode | None:
    """Return such an episode, or None if no requested fault keeps a node away, or no majority is expected to serve."""
    setting = scope.setting
    crashes = untargeted(scope.choices, is_crash)[:1]
    pauses = untargeted(scope.choices, lambda choice: choice.has(Trait.OUTAGE) and choice.has(Trait.FREEZES_PROCESS))
    silences = [*pauses[:1], *untargeted(scope.choices, is_cut)[:1]]
    kinds = [*crashes, *silences]
    if setting.nodes < 3 or not kinds or not setting.majority_wait_us:
        return None
    outages = _Outages(setting, rng)
    for kind in crashes:
        outages.add_crashes(kind)
        if transfers := untargeted(scope.choices, lambda choice: choice.is_a(TransferLeadership)):
            outages.add_transfer(kind, transfers[0])
    for kind in silences:
        for target in (Target.FOLLOWER, Target.LEADER) if setting.tells_leader else (Target.ONE,):
            outages.add_lasting(kind, target)
    for node in range(1, setting.nodes + 1):
        outages.add_lasting(rng.choice(kinds), (node,))
    if budget_of(setting.nodes) > 1:
        outages.add_lasting(rng.choice(kinds), Target.HALF)
    return Episode(name=NAME, faults=outages.faults, load=Load.SERVED)


class _Outages:
    """A sequence of outages, each of which ends once the other nodes have acknowledged some writes."""

    def __init__(self, setting: Setting, rng: Rng) -> None:
        self.faults: list[PlannedFault] = []
        self._setting = setting
        self._rng = rng
        # Writes may succeed until the others have noticed the outage.
        self._wait_us = round(MARGIN * setting.majority_wait_us) + setting.failover_us

    def add_crashes(self, kind: str) -> None:
        setting, until = self._setting, Trigger(writes=WRITES, patient=True)
        if setting.tells_leader:
            for target in [*[Target.FOLLOWER] * (TURNS_PER_FOLLOWER * (setting.nodes - 1)), Target.LEADER]:
                self._add(kind, target, FAILOVERS * setting.failover_us, until)
        self._add(kind, Target.LEADER if setting.tells_leader else Target.ONE, self._wait_us, until)

    def add_transfer(self, crash: str, kind: str) -> None:
        faults, failover_us = self.faults, self._setting.failover_us
        self._add(crash, Target.FOLLOWER, self._wait_us, Trigger(writes=WRITES_AROUND_TRANSFER, patient=True))
        transfer = PlannedFault(at_us=faults[-1].at_us + 1, duration_us=1, kind=kind, target=Target.ALL)
        faults.append(replace(transfer, settings={"to_stopped": True}))
        # A system may refuse that transfer. An ordinary one then shows that the fault works.
        faults.append(replace(transfer, at_us=end_us(faults) + failover_us, duration_us=failover_us))

    def add_lasting(self, kind: str, target: Target | tuple[int, ...]) -> None:
        """Add an outage that lasts until the others have noticed it, because they may stall only then."""
        self._add(kind, target, self._wait_us, Trigger(writes=WRITES, patient=True, after_us=self._setting.failover_us))

    def _add(self, kind: str, target: Target | tuple[int, ...], duration_us: int, until: Trigger) -> None:
        at_us = end_us(self.faults) + PAUSE_US + self._setting.failover_us // 2 if self.faults else 0
        settings = by_name(kind).draw(self._rng)
        self.faults.append(
            PlannedFault(at_us=at_us, duration_us=duration_us, kind=kind, target=target, settings=settings, until=until)
        )
