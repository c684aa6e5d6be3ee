"""Reduces the answer to a read without a key to the entries of some objects, without any totals or cursors."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from seatrial.history import Json


@dataclass(frozen=True, slots=True)
class Entries:
    """The entries of the objects that are `kept`. Of those that are also `expiring`, only the names remain.

    Attributes:
        keys_in: Returns the objects that an answer names.
    """

    keys_in: Callable[[Json], set[str]]
    name_of: Callable[[str], str]
    kept: set[str]
    expiring: set[str]

    def part_of(self, value: Json, steps: Sequence[str] = ()) -> Json:
        """Return the entries in a value, which an answer has below these steps."""
        if isinstance(value, list):
            entries = (self._entry(element, self._keys_at(steps, [element])) for element in value)
            return [entry for entry in entries if entry is not None] or None
        parts = {}
        for name, inner in value.items() if isinstance(value, dict) else ():
            keys = self._keys_at(steps, {name: None})
            parts[name] = self._entry(inner, keys) if keys else self.part_of(inner, [*steps, name])
        return {name: part for name, part in parts.items() if part is not None} or None

    def _keys_at(self, steps: Sequence[str], value: Json) -> set[str]:
        for step in reversed(steps):
            value = {step: value}
        return self.keys_in(value)

    def _entry(self, value: Json, keys: set[str]) -> Json:
        if not keys or not keys <= self.kept:
            return None
        return value if keys.isdisjoint(self.expiring) else " ".join(map(self.name_of, sorted(keys)))
