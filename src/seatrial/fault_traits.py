"""The traits by which a fault describes itself. Plans, checkers and explanations never ask for a fault's name."""

from __future__ import annotations

import re
from collections.abc import Mapping
from enum import StrEnum
from typing import Final, NamedTuple


class Trait(StrEnum):
    """A fact about what a fault does.

    Attributes:
        OUTAGE: Its targets are completely unreachable for as long as the plan says. Plans use it to cause failovers.
        STOPS_PROCESS: The processes of its targets end, and are started again.
        GRACEFUL: They are asked to stop, and can finish their work.
        LOSES_UNSYNCED_DATA: Its targets lose the writes that they have not synced.
        ERASES_DATA: Its targets lose all their data.
        CHANGES_MEMBERS: It removes its target from the members, or adds it. That lasts after the fault has ended.
        FREEZES_PROCESS: The processes of its targets keep their memory and connections, but do not run.
        CUTS_LINKS: Its targets are cut off from other nodes, but clients still reach them.
        MOVES_CLOCKS: The wall clocks of its targets are wrong, so their deadlines may pass early or late.
        NEEDS_LOAD: It acts on requests, or on the work that they cause, so the clients send throughout.
        WORKS_WHEN_IDLE: It takes effect without any request, so the clients may be silent.
    """

    OUTAGE = "outage"
    STOPS_PROCESS = "stops-process"
    GRACEFUL = "graceful"
    LOSES_UNSYNCED_DATA = "loses-unsynced-data"
    ERASES_DATA = "erases-data"
    CHANGES_MEMBERS = "changes-members"
    FREEZES_PROCESS = "freezes-process"
    CUTS_LINKS = "cuts-links"
    MOVES_CLOCKS = "moves-clocks"
    NEEDS_LOAD = "needs-load"
    WORKS_WHEN_IDLE = "works-when-idle"


HALTING: Final = frozenset({Trait.STOPS_PROCESS, Trait.FREEZES_PROCESS})  # With either, the targets do not run.

# The rest of this module reads the records that have no traits: those of releases up to 0.4, and of other tools.

_NAMES_WITH: Final[Mapping[Trait, tuple[str, ...]]] = {
    Trait.OUTAGE: ("kill", "power-failure", "terminate", "pause", "partition", "isolate", "timeout"),
    Trait.STOPS_PROCESS: (
        *("kill", "kill-all", "terminate", "restart", "upgrade"),
        *("power-failure", "ext4-power-failure", "wipe", "replace-node"),
    ),
    Trait.GRACEFUL: ("terminate", "restart", "upgrade"),
    Trait.LOSES_UNSYNCED_DATA: ("power-failure", "ext4-power-failure"),
    Trait.ERASES_DATA: ("replace-node",),
    Trait.FREEZES_PROCESS: ("pause",),
    Trait.CUTS_LINKS: ("partition", "isolate", "cut"),
    Trait.WORKS_WHEN_IDLE: ("kill", "restart", "terminate", "pause", "partition", "isolate"),
}
_HOLD: Final = re.compile(r"node (?P<node>\d+) was held at: (?:site (?P<site>\w+:[0-9a-f]{8}), )?(?P<call>.*)")


def traits_by_name(name: str) -> tuple[Trait, ...]:
    """Return the traits that the fault with this name had in release 0.4."""
    traits = {trait for trait, names in _NAMES_WITH.items() if name in names}
    if "wipe" in name:
        traits.add(Trait.ERASES_DATA)
    return tuple(sorted(traits))


class HeldCall(NamedTuple):
    """A system call at which a trigger suspended a node. `site` identifies its place in the program, if known."""

    node: int
    site: str | None
    call: str


def hold_in_sentence(trigger: str) -> HeldCall | None:
    """Return the node, the site and the call that release 0.4 described in the evidence of a trigger."""
    found = _HOLD.search(trigger)
    if found is None:
        return None
    return HeldCall(node=int(found["node"]), site=found["site"], call=found["call"])
