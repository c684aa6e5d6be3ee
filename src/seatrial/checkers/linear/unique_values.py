"""Exact linearizability check for a register with unique written values, in linear time plus one sort.

The method is from Gibbons and Korach (SIAM J. Comput. 26(4), 1997), extended to compare-and-set and unknown outcomes. A
write and the reads of its value form a block, which is contiguous in any linearization. A compare-and-set from u to v
is the last operation of block u and the first of block v, so a maximal chain of them is one contiguous block with a
fixed internal order.

A block's zone is [first end, last start] of its operations. Block A must precede B exactly when A's first end is before
B's last start. Any cycle of these constraints contains a cycle of length two. The register is therefore linearizable
exactly when every chain is internally in order, no two forward zones (first end < last start) overlap, and no backward
zone lies inside a forward one. A write with an unknown outcome counts only if its value was observed.

Invariant: a Violation holds whatever else happened. None means linearizable apart from "mismatch" results, which make
the problem a disjunction and are left to the search.
"""

from __future__ import annotations

from bisect import bisect_left
from dataclasses import dataclass
from itertools import pairwise
from typing import Final, NamedTuple, TypeAlias

from seatrial.checkers.linear.columns import CAS, FAIL, INITIAL, MISMATCH, NEVER, OK, READ, Columns

BEFORE_ALL: Final = -NEVER  # when the initial value was written
UNWRITTEN: Final = NEVER + 1  # The write time of a value that cannot have been written.
NONE: Final = -1


class ReusedValue(Exception):
    """A value was written twice or equals the initial value, so the search must be used instead of this check."""


class Violation(NamedTuple):
    """A violation that the check for unique values found.

    `starts` and `ends` hold the history indexes of the invocations and completions that show it. One operation may
    appear in both.
    """

    kind: str
    starts: tuple[int, ...] = ()
    ends: tuple[int, ...] = ()


# The span that a block must (forward) or can (backward) occupy: its first end and its last start.
# These are plain tuples, because there is one per value and building them is most of the work.
Zone: TypeAlias = tuple[int, int]


@dataclass(slots=True)
class _Blocks:
    """The writes and reads of each value, indexed by value ID."""

    write_start: list[int]
    write_end: list[int]
    read_end: list[int]  # the earliest end of a read; NEVER if unread
    read_start: list[int]  # the latest start of a read; BEFORE_ALL if unread
    source: list[int]  # the value that the compare-and-set which wrote it started from, or NONE
    successor: list[int]  # the value that an effective compare-and-set from it wrote, or NONE
    chained: bool  # whether there was any compare-and-set


def check_unique(columns: Columns) -> Violation | None:
    """Return a violation, or None if the register is linearizable. Raises ReusedValue for a repeated value."""
    blocks = _blocks(columns)
    if isinstance(blocks, Violation):
        return blocks
    violation = _settle_observed(blocks)
    if violation is not None:
        return violation
    zones = _zones(blocks)
    return zones if isinstance(zones, Violation) else _conflict(zones)


def _blocks(columns: Columns) -> _Blocks | Violation:
    count = len(columns.values)
    write_start, write_end = [UNWRITTEN] * count, [NEVER] * count
    read_end, read_start = [NEVER] * count, [BEFORE_ALL] * count
    source, successor = [NONE] * count, [NONE] * count
    write_start[INITIAL] = write_end[INITIAL] = BEFORE_ALL
    chained = False
    clash: Violation | None = None
    for kind, old, new, start, end, status in zip(
        columns.kind.tolist(),
        columns.old.tolist(),
        columns.new.tolist(),
        columns.start.tolist(),
        columns.end.tolist(),
        columns.status.tolist(),
        strict=True,
    ):
        if kind == READ:
            if end < read_end[old]:
                read_end[old] = end
            if start > read_start[old]:
                read_start[old] = start
        elif status != FAIL and kind != MISMATCH:
            if write_start[new] != UNWRITTEN:
                raise ReusedValue
            write_start[new] = start
            write_end[new] = end
            if kind == CAS:
                chained = True
                source[new] = old
                if status == OK:
                    if successor[old] == NONE:
                        successor[old] = new
                    elif clash is None:
                        clash = Violation("two-cas-from-one-value", (write_start[successor[old]], start))
    # Report two compare-and-sets from one value only after the loop, because a second write of that value would explain
    # them.
    return clash or _Blocks(write_start, write_end, read_end, read_start, source, successor, chained)


def _settle_observed(blocks: _Blocks) -> Violation | None:
    """Find the writer of every observed value, and return a violation if that fails.

    A compare-and-set with an unknown outcome counts as successful if its new value was observed. It is a violation if
    an observed value has no writer, or if two compare-and-sets replaced the same value.
    """
    write_start, source, successor = blocks.write_start, blocks.source, blocks.successor
    for value, (written, read, following) in enumerate(zip(write_start, blocks.read_start, successor, strict=True)):
        if written == UNWRITTEN and (read != BEFORE_ALL or following != NONE):
            return _phantom(blocks, value)
    if not blocks.chained:
        return None
    unknown = [value for value, end in enumerate(blocks.write_end) if end == NEVER and source[value] != NONE]
    happened = [value for value in unknown if blocks.read_start[value] != BEFORE_ALL or successor[value] != NONE]
    while happened:
        value = happened.pop()
        origin = source[value]
        if successor[origin] == value:
            continue
        if successor[origin] != NONE:
            return Violation("two-cas-from-one-value", (write_start[successor[origin]], write_start[value]))
        successor[origin] = value
        if write_start[origin] == UNWRITTEN:
            return _phantom(blocks, origin)
        if blocks.write_end[origin] == NEVER and source[origin] != NONE:
            happened.append(origin)
    return None


def _phantom(blocks: _Blocks, value: int) -> Violation:
    if blocks.read_start[value] != BEFORE_ALL:
        return Violation("phantom-value", (blocks.read_start[value],))
    return Violation("phantom-value", (blocks.write_start[blocks.successor[value]],))


def _zones(blocks: _Blocks) -> list[Zone] | Violation:
    read_start, successor = blocks.read_start, blocks.successor
    zones: list[Zone] = []
    linked = 0
    for root, (last_start, first_end, end, origin) in enumerate(
        zip(blocks.write_start, blocks.write_end, blocks.read_end, blocks.source, strict=True)
    ):
        if last_start == UNWRITTEN or origin != NONE:
            continue
        if end < last_start:
            return Violation("order-inside-chain", (last_start,), (end,))
        if end < first_end:
            first_end = end
        elif first_end == NEVER and successor[root] == NONE:
            continue  # an unobserved write with an unknown outcome can be ignored
        if read_start[root] > last_start:
            last_start = read_start[root]
        if successor[root] == NONE:
            zones.append((first_end, last_start))
            continue
        chain = _chain_zone(blocks, root, first_end, last_start)
        if isinstance(chain, Violation):
            return chain
        zone, length = chain
        zones.append(zone)
        linked += length
    return (_rootless(blocks, linked) if blocks.chained else None) or zones


def _chain_zone(blocks: _Blocks, root: int, first_end: int, last_start: int) -> tuple[Zone, int] | Violation:
    """Follow the compare-and-sets that lead on from the value `root`, and check that they respect real time.

    Return a violation if they do not. Otherwise return their zone and their number. The zone is the earliest end and
    the latest start of all operations on these values. `first_end` and `last_start` are the zone of `root` alone.
    """
    write_start, write_end = blocks.write_start, blocks.write_end
    read_start, read_end, successor = blocks.read_start, blocks.read_end, blocks.successor
    length = 0
    value = successor[root]
    while value != NONE:
        length += 1
        end = write_end[value]
        if end < last_start:
            return Violation("order-inside-chain", (last_start,), (end,))
        if end < first_end:
            first_end = end
        if write_start[value] > last_start:
            last_start = write_start[value]
        end = read_end[value]
        if end < last_start:
            return Violation("order-inside-chain", (last_start,), (end,))
        if end < first_end:
            first_end = end
        if read_start[value] > last_start:
            last_start = read_start[value]
        value = successor[value]
    return (first_end, last_start), length


def _rootless(blocks: _Blocks, linked: int) -> Violation | None:
    """Return a violation if some compare-and-sets form a cycle, each replacing the value of the previous one.

    `linked` is the number of compare-and-sets that were reached from a write or from the initial value. Any others must
    lie on a cycle.
    """
    reached = [value for value, following in enumerate(blocks.successor) if following != NONE]
    if linked == len(reached):
        return None
    on_chains: set[int] = set()
    for root, origin in enumerate(blocks.source):
        value = root if origin == NONE else NONE
        while value != NONE:
            on_chains.add(value)
            value = blocks.successor[value]
    # Every value has at most one source and one successor, so a value without a root is on a cycle.
    value = next(value for value in reached if value not in on_chains)
    cycle = [value]
    while blocks.source[cycle[-1]] != value:
        cycle.append(blocks.source[cycle[-1]])
    return Violation("cas-cycle", tuple(blocks.write_start[value] for value in cycle))


def _conflict(zones: list[Zone]) -> Violation | None:
    forward = sorted([zone for zone in zones if zone[0] < zone[1]])
    for earlier, zone in pairwise(forward):
        if zone[0] < earlier[1]:
            return Violation("overlapping-values", (earlier[1], zone[1]), (earlier[0], zone[0]))
    first_ends = [zone[0] for zone in forward]
    for first_end, last_start in zones:
        if first_end >= last_start:
            position = bisect_left(first_ends, last_start) - 1
            if position >= 0 and first_end < forward[position][1]:
                outer = forward[position]
                return Violation("value-inside-another", (outer[1], last_start), (outer[0], first_end))
    return None
