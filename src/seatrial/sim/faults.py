"""The fault kinds of a case: their targets, their parameters and the simulation levels that support them.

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
        value: A description of the numeric parameter `FaultSpec.value`, or "" if this kind has none.
        modes: The allowed values of the string parameter `FaultSpec.mode`, or () if this kind has none.
        lasting: Whether the fault has a duration.
        takes_out: Whether the target nodes are unavailable during the fault.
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
        meaning="Drops messages (core), or holds a connection's bytes until the fault ends (full).",
        modes=("partition", "isolate", "one-way", "bridge", "majorities-ring", "link"),
    ),
    "clog": Kind(
        family="network",
        scope="links",
        levels=BOTH,
        meaning="Holds traffic and releases it in one burst.",
    ),
    "swizzle-clog": Kind(
        family="network",
        scope="nodes",
        levels=BOTH,
        meaning="Clogs the nodes' links one node at a time, and releases them in a different order.",
    ),
    "delay": Kind(family="network", scope="links", levels=BOTH, meaning="Adds latency.", value="added µs"),
    "loss": Kind(
        family="network",
        scope="links",
        levels=BOTH,
        meaning="Drops messages (core), or segments that TCP then retransmits (full).",
        value="probability",
    ),
    "duplicate": Kind(
        family="network", scope="links", levels=CORE, meaning="Delivers messages twice.", value="probability"
    ),
    "reorder": Kind(
        family="network",
        scope="links",
        levels=CORE,
        meaning="Delays each message by a random time.",
        value="maximum delay in µs",
    ),
    "bandwidth": Kind(
        family="network", scope="links", levels=BOTH, meaning="Limits throughput.", value="bytes per second"
    ),
    "half-open": Kind(
        family="network",
        scope="links",
        levels=FULL,
        meaning="Makes the destination forget its connections without notifying the source.",
        lasting=False,
    ),
    "reset": Kind(family="network", scope="links", levels=FULL, meaning="Resets open connections.", lasting=False),
    "split": Kind(
        family="network",
        scope="links",
        levels=FULL,
        meaning="Delivers each segment in pieces.",
        value="maximum bytes per piece",
    ),
    # processes
    "crash": Kind(
        family="process",
        scope="nodes",
        levels=BOTH,
        meaning="Stops the node until the fault ends. The mode `power` also affects unsynced writes.",
        modes=("kill", "power"),  # "kill" stops only the process; "power" also affects unsynced writes
        takes_out=True,
    ),
    "crash-at": Kind(
        family="process",
        scope="nodes",
        levels=BOTH,
        meaning="Cuts the power when the node next reaches the crash point that the mode names.",
        value="µs until the restart",
        modes=CRASH_POINTS,
        takes_out=True,
    ),
    "pause": Kind(
        family="process",
        scope="nodes",
        levels=BOTH,
        meaning="Pauses the node. Its clock runs and its connections stay open.",
        takes_out=True,
    ),
    "wipe": Kind(
        family="process",
        scope="nodes",
        levels=BOTH,
        meaning="Removes the node, erases its disk, and adds it back as a learner that is then promoted.",
        takes_out=True,
        damaging=True,
    ),
    # disks
    "slow-sync": Kind(family="disk", scope="nodes", levels=BOTH, meaning="Slows down syncs.", value="µs per sync"),
    "stall-sync": Kind(
        family="disk", scope="nodes", levels=BOTH, meaning="Blocks syncs until the fault ends.", takes_out=True
    ),
    "io-error": Kind(
        family="disk",
        scope="nodes",
        levels=BOTH,
        meaning="Fails the next operation with EIO, which stops the node until the fault ends.",
        modes=("write", "sync", "read"),
        takes_out=True,
    ),
    "disk-full": Kind(
        family="disk",
        scope="nodes",
        levels=BOTH,
        meaning="Fails writes with ENOSPC, which stops the node until the fault ends.",
        takes_out=True,
    ),
    "bit-rot": Kind(
        family="disk",
        scope="nodes",
        levels=FULL,
        meaning="Flips one durable bit.",
        value="position, from 0 (oldest byte) to 1 (newest)",
        lasting=False,
        damaging=True,
    ),
    "lost-write": Kind(
        family="disk",
        scope="nodes",
        levels=FULL,
        meaning="Acknowledges and syncs the next write, but loses it in a crash.",
        lasting=False,
        damaging=True,
    ),
    "misdirected-write": Kind(
        family="disk",
        scope="nodes",
        levels=FULL,
        meaning="Puts the next write at another position in its file.",
        value="position in the file, from 0 to 1",
        lasting=False,
        damaging=True,
    ),
    "truncate-file": Kind(
        family="disk",
        scope="nodes",
        levels=FULL,
        meaning="Crashes the node and truncates a file.",
        value="the fraction that remains",
        takes_out=True,
        damaging=True,
    ),
    "roll-back-file": Kind(
        family="disk",
        scope="nodes",
        levels=FULL,
        meaning="Crashes the node and reverts a file to an earlier sync.",
        takes_out=True,
        damaging=True,
    ),
    # clocks
    "clock-drift": Kind(
        family="clock",
        scope="nodes",
        levels=BOTH,
        meaning="Changes the clock's rate.",
        value="ppm, positive or negative",
    ),
    "clock-jump": Kind(
        family="clock",
        scope="nodes",
        levels=BOTH,
        meaning="Shifts the wall clock until the fault ends.",
        value="µs, positive or negative",
    ),
    # cluster operations
    "transfer": Kind(
        family="cluster",
        scope="nodes",
        levels=BOTH,
        meaning="Asks the leader to transfer leadership to the node.",
        lasting=False,
    ),
    "campaign": Kind(
        family="cluster", scope="nodes", levels=CORE, meaning="Makes the node start an election.", lasting=False
    ),
    "snapshot": Kind(
        family="cluster",
        scope="nodes",
        levels=BOTH,
        meaning="Makes the node take a snapshot and compact its log.",
        lasting=False,
    ),
    "membership": Kind(
        family="cluster",
        scope="nodes",
        levels=BOTH,
        # `FaultSpec.nodes` is (target,), or (leaving, joining) for replace and joint-explicit. With joint-explicit, the
        # group stays in joint consensus until it is asked to leave it.
        meaning="Retries a membership change until it succeeds. Replacements take the nodes [leaving, joining].",
        modes=MEMBERSHIP_CHANGES,
    ),
    # messages
    "filter": Kind(
        family="messages",
        scope="links",
        levels=BOTH,
        meaning="Applies the Raft message filter that the mode names, such as `drop-appends`.",
        value="the filter's parameter",
        modes=(),  # the mode is the name of a rule in `transport.filters.RULES`
    ),
}
