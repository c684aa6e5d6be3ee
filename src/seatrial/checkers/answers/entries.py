"""Reduces the answer to a read without a key to the entries of some objects, without any totals or cursors.

An entry is an element of a list, or a member of a table, that names exactly one object.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from seatrial.history import Json


@dataclass(frozen=True, slots=True)
class Entries:
    """The entries in the answers to one read. `keys_in` returns the objects that an answer names."""

    keys_in: Callable[[Json], set[str]]

    def count(self, value: Json) -> Counter[str]:
        """Return the number of each object's entries."""
        keys: list[str] = []
        self.rewrite(value, lambda key, entry: keys.append(key))
        return Counter(keys)

    def rewrite(self, value: Json, replacement: Callable[[str, Json], Json], steps: Sequence[str] = ()) -> Json:
        """Return only the entries' replacements, except None. An answer has this value below `steps`."""

        def rewritten(entry: Json, keys: set[str]) -> Json:
            return replacement(min(keys), entry) if len(keys) == 1 else None

        if isinstance(value, list):
            entries = (rewritten(element, self._keys_at(steps, [element])) for element in value)
            return [entry for entry in entries if entry is not None] or None
        if not isinstance(value, dict):
            return None
        parts = {}
        for name, inner in value.items():
            keys = self._keys_at(steps, {name: None})
            parts[name] = rewritten(inner, keys) if keys else self.rewrite(inner, replacement, [*steps, name])
        return {name: part for name, part in parts.items() if part is not None} or None

    def _keys_at(self, steps: Sequence[str], value: Json) -> set[str]:
        for step in reversed(steps):
            value = {step: value}
        return self.keys_in(value)
