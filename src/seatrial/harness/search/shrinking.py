"""Proposes smaller plans for a failure of a search: fewer rounds, then fewer faults, then plainer ones.

Any change to a plan gives another execution. So a candidate names the nodes and the sites that its run had chosen.
A storm draws its faults again in each execution, so a candidate repeats it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from msgspec import structs

from seatrial.harness.faults.episodes import Episode
from seatrial.harness.faults.plan import PlannedFault

Rounds = Sequence[Episode]


def reactions_of(fault: PlannedFault) -> Sequence[Mapping[str, Any]]:
    """Return the rules of a storm. Any other fault has none."""
    reactions: Sequence[Mapping[str, Any]] = fault.settings.get("reactions", ())
    return reactions


def at_any_site(fault: PlannedFault) -> PlannedFault:
    """Return the fault with a trigger that fires at any call site of the same kind.

    The id of a site changes when the program is rebuilt.
    """
    if fault.when is None:
        return fault
    kind_of_site, _, _site_id = fault.when.site.partition(":")
    return replace(fault, when=structs.replace(fault.when, site=kind_of_site))


def has_storm(rounds: Rounds) -> bool:
    return any(reactions_of(fault) for episode in rounds for fault in episode.faults)


def with_reactions(storm: PlannedFault, rules: Sequence[Mapping[str, Any]]) -> PlannedFault:
    return replace(storm, settings={**storm.settings, "reactions": rules})
