"""The fault kinds of a case: the levels that support each, its targets, and the meaning of its parameters.

A kind has the same meaning at both levels, and appears only in cases of a level that supports it.

Invariant: a `damaging` kind destroys durable data, so such faults may target only one fixed minority of a case's nodes.
A majority of good replicas always remains, so every violation is a real bug.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, Literal

Scope = Literal["links", "nodes"]
BOTH: Final = frozenset({"core", "full"})
CORE: Final = frozenset({"core"})
FULL: Final = frozenset({"full"})


@dataclass(frozen=True, slots=True, kw_only=True)
class Kind:
    """One kind of fault.

    Attributes:
        meaning: A one-sentence description.
        value, modes: The meaning of `Fault.value` and the choices for `Fault.mode`, or "" and () if unused.
        lasting: Whether it has a duration.
        takes_out: Whether its nodes are unavailable while it lasts.
    """

    family: str
    scope: Scope
    levels: frozenset[str]
    meaning: str
    value: str = ""
    modes: tuple[str, ...] = ()
    lasting: bool = True
    takes_out: bool = False
    damaging: bool = False


CRASH_POINTS: Final = ("before-save", "after-save", "before-send", "after-apply", "during-snapshot")
MEMBERSHIP_CHANGES: Final = ("add-learner", "add-voter", "promote", "remove", "replace", "joint-explicit")

KINDS: Final[Mapping[str, Kind]] = {
    # network
    "cut": Kind(
        family="network",
        scope="links",
        levels=BOTH,
        meaning="Nothing passes: messages are lost (core), a connection's bytes wait for the end (full).",
        modes=("partition", "isolate", "one-way", "bridge", "majorities-ring", "link"),
    ),
    "clog": Kind(
        family="network",
        scope="links",
        levels=BOTH,
        meaning="What is sent is held, and released in one burst at the end.",
    ),
    "swizzle-clog": Kind(
        family="network",
        scope="nodes",
        levels=BOTH,
        meaning="The nodes' links are clogged one node after the other, and unclogged in another order.",
    ),
    "delay": Kind(
        family="network", scope="links", levels=BOTH, meaning="Everything takes longer.", value="µs more, each way"
    ),
    "loss": Kind(
        family="network",
        scope="links",
        levels=BOTH,
        meaning="Messages are lost (core); segments are, and are sent again after a timeout (full).",
        value="probability",
    ),
    "duplicate": Kind(
        family="network", scope="links", levels=CORE, meaning="Messages arrive twice.", value="probability"
    ),
    "reorder": Kind(
        family="network",
        scope="links",
        levels=CORE,
        meaning="Each message is late by a random time of its own.",
        value="most µs late",
    ),
    "bandwidth": Kind(
        family="network", scope="links", levels=BOTH, meaning="The link is slow.", value="bytes a second"
    ),
    "half-open": Kind(
        family="network",
        scope="links",
        levels=FULL,
        meaning="The connections from the first to the second are forgotten by the second, and the first is not told.",
        lasting=False,
    ),
    "reset": Kind(
        family="network", scope="links", levels=FULL, meaning="Open connections are reset on both sides.", lasting=False
    ),
    "split": Kind(
        family="network",
        scope="links",
        levels=FULL,
        meaning="Every segment arrives in pieces.",
        value="most bytes in a piece; 1 cuts at every byte",
    ),
    # processes
    "crash": Kind(
        family="process",
        scope="nodes",
        levels=BOTH,
        meaning="The node stops without a word; it starts again when the fault ends.",
        modes=("kill", "power"),  # only the process, or the host and its unsynced writes (Disk.unsynced)
        takes_out=True,
    ),
    "crash-at": Kind(
        family="process",
        scope="nodes",
        levels=BOTH,
        meaning="As crash (power), the next time that the node comes to the named point while the fault lasts.",
        value="µs until it starts again",
        modes=CRASH_POINTS,
        takes_out=True,
    ),
    "pause": Kind(
        family="process",
        scope="nodes",
        levels=BOTH,
        meaning="The node stands still, its clock does not, and its connections stay open.",
        takes_out=True,
    ),
    "wipe": Kind(
        family="process",
        scope="nodes",
        levels=BOTH,
        meaning="The node is removed from the members, loses its disk, and comes back as a learner that is promoted.",
        takes_out=True,
        damaging=True,
    ),
    # disks
    "slow-sync": Kind(family="disk", scope="nodes", levels=BOTH, meaning="Syncs are slow.", value="µs a sync"),
    "stall-sync": Kind(
        family="disk", scope="nodes", levels=BOTH, meaning="No sync ends before the fault does.", takes_out=True
    ),
    "io-error": Kind(
        family="disk",
        scope="nodes",
        levels=BOTH,
        meaning="The next operation fails with EIO, which ends the node; it starts again when the fault ends.",
        modes=("write", "sync", "read"),
        takes_out=True,
    ),
    "disk-full": Kind(
        family="disk",
        scope="nodes",
        levels=BOTH,
        meaning="Writes fail with ENOSPC, which ends the node; it starts again when the fault ends.",
        takes_out=True,
    ),
    "bit-rot": Kind(
        family="disk",
        scope="nodes",
        levels=FULL,
        meaning="One bit of what is durable flips.",
        value="where: 0 the oldest byte, 1 the newest",
        lasting=False,
        damaging=True,
    ),
    "lost-write": Kind(
        family="disk",
        scope="nodes",
        levels=FULL,
        meaning="The next write is acknowledged and synced, and is not there after a crash.",
        lasting=False,
        damaging=True,
    ),
    "misdirected-write": Kind(
        family="disk",
        scope="nodes",
        levels=FULL,
        meaning="The next write lands on another place of its file.",
        value="where: 0 the beginning of the file, 1 its end",
        lasting=False,
        damaging=True,
    ),
    "truncate-file": Kind(
        family="disk",
        scope="nodes",
        levels=FULL,
        meaning="With a crash: a file is cut shorter.",
        value="how much of it is left: 0 nothing, 1 all",
        takes_out=True,
        damaging=True,
    ),
    "roll-back-file": Kind(
        family="disk",
        scope="nodes",
        levels=FULL,
        meaning="With a crash: a file is what it was at an earlier sync.",
        takes_out=True,
        damaging=True,
    ),
    # clocks
    "clock-drift": Kind(
        family="clock", scope="nodes", levels=BOTH, meaning="The clock runs at another rate.", value="ppm, either sign"
    ),
    "clock-jump": Kind(
        family="clock",
        scope="nodes",
        levels=BOTH,
        meaning="The wall clock is set, and set back at the end.",
        value="µs, either sign",
    ),
    # cluster operations
    "transfer": Kind(
        family="cluster",
        scope="nodes",
        levels=BOTH,
        meaning="Whoever leads is asked to hand over to the node.",
        lasting=False,
    ),
    "campaign": Kind(
        family="cluster", scope="nodes", levels=CORE, meaning="The node stands for election now.", lasting=False
    ),
    "snapshot": Kind(
        family="cluster",
        scope="nodes",
        levels=BOTH,
        meaning="The node makes a snapshot and compacts its log.",
        lasting=False,
    ),
    "membership": Kind(
        family="cluster",
        scope="nodes",
        levels=BOTH,
        # nodes: (target,), or (leaving, joining) for replace and joint-explicit. The latter stays in joint consensus
        # until it is asked to leave.
        meaning="Whoever leads is asked to change the members; tried again until it is done or the fault ends.",
        modes=MEMBERSHIP_CHANGES,
    ),
    # messages
    "filter": Kind(
        family="messages",
        scope="links",
        levels=BOTH,
        meaning="A message filter of `seatrial.server.transport.filters.RULES`, by its name.",
        value="the rule's number",
        modes=(),  # the names of the rules
    ),
}
