"""Finds an unknown field that may hold the keys or the times of a history that has none.

Without the keys, all registers would count as one. Without the times, the lines would give the order.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import Final, TypeAlias

from seatrial.checkers.formats.unknown_values import names_no_outcome
from seatrial.history import Json

Column: TypeAlias = Sequence[tuple[Json, Json]]  # the client and the field's value of each event that has the field
_OF_KEYS: Final = ("id", "shard", "partition")  # These end a name that says nothing of an outcome, but may be a key's.


def as_key(columns: Mapping[str, Column], operations: int) -> str | None:
    """Return a field that every operation has, and that divides the operations into groups."""
    for name, column in columns.items():
        values = {value for _, value in column}
        is_plausible = not names_no_outcome(name) or name.lower().endswith(_OF_KEYS)
        if is_plausible and len(column) >= operations and 1 < len(values) < operations:
            return name
    return None


def as_time(columns: Mapping[str, Column], events: int) -> str | None:
    """Return a field that rises with the events of each client, and puts the events in another order than the lines."""
    for name, column in columns.items():
        values = [value for _, value in column]
        is_comparable = {*map(type, values)} <= {int, float} or {*map(type, values)} == {str}
        if len(values) < events or 2 * len({*values}) <= events or not is_comparable or _is_sorted(values):
            continue
        by_client: dict[str, list[Json]] = defaultdict(list)
        for client, value in column:
            by_client[repr(client)].append(value)
        if all(map(_is_sorted, by_client.values())):
            return name
    return None


def _is_sorted(values: Sequence[Json]) -> bool:
    return all(first <= second for first, second in pairwise(values))
