"""Generates episodes in which the leader stays down until the other nodes accept writes, or the time for that is up.

Followers first go down briefly, which shows whether the system can do without them. A brief outage of the leader then
makes one of them lead. A system that keeps serving ends each outage at once, so only one that does not has to wait.
Finally, the leader is asked to hand over to a follower that is down, which must not stop the others either.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from seatrial.env import Rng
from seatrial.harness.faults.episodes import FAILOVERS, PAUSE_US, Episode, Scope, end_us, is_crash, untargeted
from seatrial.harness.faults.operations import TransferLeadership
from seatrial.harness.faults.plan import Load, PlannedFault
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.targets import Target
from seatrial.harness.faults.triggers import Trigger

NAME: Final = "minority"
WRITES: Final = 6
WRITES_AROUND_TRANSFER: Final = 20  # Some of them are acknowledged before the transfer begins.
TURNS_PER_FOLLOWER: Final = 2  # on average, because each outage picks a random one
MARGIN: Final = 1.1


def draw_minority(scope: Scope, rng: Rng) -> Episode | None:
    """Return such an episode, or None if no requested fault keeps a node down, or no majority is expected to serve."""
    setting = scope.setting
    crashes = untargeted(scope.choices, is_crash)
    if setting.nodes < 3 or not crashes or not setting.majority_wait_us:
        return None
    kind = crashes[0]
    wait_us = round(MARGIN * setting.majority_wait_us)
    outages = [(Target.ONE, wait_us)]
    if setting.tells_leader:
        openings = [*[Target.FOLLOWER] * (TURNS_PER_FOLLOWER * (setting.nodes - 1)), Target.LEADER]
        outages = [*((target, FAILOVERS * setting.failover_us) for target in openings), (Target.LEADER, wait_us)]
    faults: list[PlannedFault] = []

    def add_outage(target: Target, duration_us: int, writes: int) -> None:
        at_us = end_us(faults) + PAUSE_US + setting.failover_us // 2 if faults else 0
        settings = by_name(kind).draw(rng)
        until = Trigger(writes=writes, patient=True)
        faults.append(
            PlannedFault(at_us=at_us, duration_us=duration_us, kind=kind, target=target, settings=settings, until=until)
        )

    for target, duration_us in outages:
        add_outage(target, duration_us, WRITES)
    if transfers := untargeted(scope.choices, lambda choice: choice.is_a(TransferLeadership)):
        add_outage(Target.FOLLOWER, wait_us, WRITES_AROUND_TRANSFER)
        transfer = PlannedFault(at_us=faults[-1].at_us + 1, duration_us=1, kind=transfers[0], target=Target.ALL)
        faults.append(replace(transfer, settings={"to_stopped": True}))
        # A system may refuse that transfer. An ordinary one then shows that the fault works.
        faults.append(replace(transfer, at_us=end_us(faults) + setting.failover_us, duration_us=setting.failover_us))
    return Episode(name=NAME, faults=faults, load=Load.SERVED)
