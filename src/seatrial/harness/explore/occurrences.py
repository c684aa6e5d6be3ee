"""Chooses the occurrences of a file operation that get an error: one for each place in the program that performs it.

The stack of an interpreter does not identify such a place, so the position in the request or command stands for it.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Collection, Mapping
from typing import NamedTuple

from seatrial.harness.explore.records import NOT_SITES, Incarnation, Phase, Point

# The latest occurrence of an operation that is failed. Later ones risk more data, but take longer to reach.
ERROR_NTH_MAX = 8
# In one command, and in one request of a store, so many calls with one label fail at each end of their sequence. A call
# between them fails only if it differs from those, in its size or in the calls around it.
ENDS_OF_COMMAND, ENDS_OF_REQUEST = 128, 12
SHAPES_MAX = 32


class Shape(NamedTuple):
    """The properties that tell apart the places in a program that perform operations with one label."""

    request: str  # The name of the last request before the operation.
    position: int  # The number of operations with this label since the request, command or phase began.
    remaining: int  # The number of those that follow.
    previous: str  # The labels of the changes before and after the operation.
    following: str
    size: int


def other_places(
    found: Mapping[int, Point], chosen: Collection[int], shapes: Mapping[int, Shape]
) -> tuple[dict[int, Point], int]:
    """Choose more occurrences of a file operation at which to inject an error: one for each place in the program.

    `found` holds all occurrences by their index in the run, and `chosen` those that already get an error. No stack
    traces are available, so the place is guessed from an occurrence's position in its request and from its neighbours.

    Return the new occurrences, and the number of those that are skipped as mere repetitions in a loop.
    """
    distinct_places, loops = _group_by_place(found, shapes)
    smallest_loops = sorted(loops, key=len)[:SHAPES_MAX]
    # One occurrence represents each of the smallest loops. All other occurrences in loops are skipped.
    repetitions = sum(len(indexes) for indexes in loops) - len(smallest_loops)
    picked = {}
    for indexes in (*distinct_places, *smallest_loops):
        if set(indexes).isdisjoint(chosen):
            # Take the middle occurrence, unless that takes too long to reach.
            middle = indexes[min(len(indexes) // 2, ERROR_NTH_MAX)]
            picked[middle] = found[middle]
    return picked, repetitions


def _group_by_place(found: Mapping[int, Point], shapes: Mapping[int, Shape]) -> tuple[list[list[int]], list[list[int]]]:
    """Group the indexes of an operation's occurrences that probably come from the same place in the program.

    Return two lists of groups. The first has the occurrences near the start or the end of a request, where each
    position counts as a place. The second has those in between, which are assumed to be iterations of loops.
    """
    first = next(iter(found.values()))
    margin = ENDS_OF_COMMAND if first.phase == Phase.COMMAND else ENDS_OF_REQUEST
    near_ends: dict[tuple[object, ...], list[int]] = defaultdict(list)
    in_loops: dict[tuple[object, ...], list[int]] = defaultdict(list)
    for index in found:
        shape = shapes[index]
        if shape.position < margin:
            near_ends[shape.request, shape.previous, "from the start", shape.position].append(index)
        elif shape.remaining < margin:
            near_ends[shape.request, shape.previous, "from the end", shape.remaining].append(index)
        else:
            in_loops[shape.request, shape.previous, shape.following, shape.size].append(index)
    return list(near_ends.values()), list(in_loops.values())


def shapes_of(run: Incarnation) -> dict[int, Shape]:
    """Return the `Shape` of each operation of a run, by its index: its position in its request, and its neighbours."""
    points = run.points()
    # A change is any operation that does more than inspect or close a file.
    changes = [index for index, point in points.items() if point.kind not in NOT_SITES]
    shapes = {}
    for indexes in _sequences_of(run, points):
        request, _ = request_at(run, indexes[0])
        for position, index in enumerate(indexes):
            last_before = bisect_left(changes, index) - 1
            first_after = bisect_right(changes, index)
            shapes[index] = Shape(
                request=request,
                position=position,
                remaining=len(indexes) - 1 - position,
                previous=points[changes[last_before]].label if last_before >= 0 else "",
                following=points[changes[first_after]].label if first_after < len(changes) else "",
                size=len(run.operations[index].data),
            )
    return shapes


def _sequences_of(run: Incarnation, points: Mapping[int, Point]) -> list[list[int]]:
    """Group the indexes of the operations that have the same phase and label, and belong to the same request."""
    client_starts = [step.sent for step in run.steps]
    maintenance_starts = [index for index, _, _ in run.maintenance]
    request_starts = sorted(client_starts + maintenance_starts)  # as indexes of operations
    sequences: dict[tuple[object, ...], list[int]] = {}
    for index, point in points.items():
        request_number = bisect_right(request_starts, index)
        sequences.setdefault((point.phase, point.label, request_number), []).append(index)
    return list(sequences.values())


def first_to_fail(first: Point, total: int) -> list[int]:
    """Return which of the occurrences of an operation get the first errors, counted from 0."""
    middle = total // 2
    if first.phase not in (Phase.RECOVERY, Phase.COMMAND):
        chosen = [min(middle, ERROR_NTH_MAX)]
        if first.kind == "read":  # One of three consecutive reads is neither the first nor the last of a long file.
            chosen += [chosen[0] + 1, chosen[0] + 2]
    elif first.kind == "read":  # The first often reads a header, and the last only finds the end of the file.
        chosen = [0, total - 1, middle, 1, total - 2]
    else:
        chosen = [0, total - 1, middle] if first.kind == "write" else [0, total - 1]
    return [number for number in chosen if 0 <= number < total]


def request_at(run: Incarnation, index: int) -> tuple[str, bool]:
    """Return the name of the last request before an operation, and whether it was acknowledged before the next."""
    step = next((step for step in reversed(run.steps) if step.sent <= index), None)
    if step is None or run.operations[index].phase == Phase.RECOVERY:
        return "", False
    return step.request.f, step.ok and step.answered <= index + 1
