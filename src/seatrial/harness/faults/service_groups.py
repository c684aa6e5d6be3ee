"""Extends a generated plan to the further groups of services in a Compose project.

An episode is composed as if the group were a cluster by itself, and is then moved to the group's nodes.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from msgspec import structs

from seatrial.env import Rng
from seatrial.harness.faults.episodes import Episode, Setting
from seatrial.harness.faults.plan import Choice, PlannedFault
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.targets import Target, View, choose


def suits_services(choice: Choice) -> bool:
    """Return whether a requested fault may hit any group, and not only its own target or the clients' nodes."""
    kind = by_name(choice.kind)
    spans_the_nodes = kind.nodes_min > 1 and kind.over_budget
    return choice.target is None and kind.needs not in ("clients", "messages") and not spans_the_nodes


def alone(setting: Setting, group: Sequence[int]) -> Setting:
    """Return the setting of a cluster that consists of one group."""
    return replace(setting, nodes=len(group), tells_leader=False, service_groups=())


def moved(episode: Episode, group: Sequence[int], rng: Rng) -> Episode:
    """Return an episode for the nodes 1 to n with the n nodes of a group as its targets."""
    view = View(nodes=tuple(group), running=tuple(group))

    def nodes_of(target: str | tuple[int, ...]) -> tuple[int, ...]:
        if isinstance(target, tuple):
            return tuple(group[node - 1] for node in target)
        return choose(Target(target), view, rng)

    def move(fault: PlannedFault) -> PlannedFault:
        when = fault.when
        if when is not None and when.on is not None:
            when = structs.replace(when, on=nodes_of(when.on))
        target = fault.target if fault.target is Target.TRIGGER else nodes_of(fault.target)
        # The budget of unavailable nodes is that of the clients' group.
        return replace(fault, target=target, when=when, over_budget=True, assumes_survival=False)

    return replace(episode, faults=[move(fault) for fault in episode.faults])
