"""Proposes the paths at which a recording of HTTP requests names its objects. Only a system's file decides that."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence
from typing import Final
from urllib.parse import unquote

from seatrial.harness.operations.recorded.file import HttpExchange
from seatrial.harness.operations.recorded.http_requests import KEY
from seatrial.harness.operations.recorded.http_slices import creations_by, is_accepted_change, objection_to
from seatrial.harness.operations.recorded.http_values import segments_of

PATHS_MAX: Final = 6
SHARE_MIN: Final = 0.02  # of the requests at the most frequent path
Prefix = tuple[str, ...]


def object_paths(rows: Sequence[HttpExchange]) -> list[str]:
    """Return the outermost paths under which the recording has names, the most frequent first."""
    paths = [(row, tuple(segments_of(row.path))) for row in rows if not objection_to(row)]
    names = _names(paths, evidence=("DELETE",)) or _names(paths, evidence=("DELETE", "PUT", "POST"))
    outermost = {prefix for prefix in names if not _is_inside_object(prefix, names)}
    uses = Counter(
        segments[:length]
        for _, segments in paths
        for length in range(len(segments))
        if segments[:length] in outermost and segments[length] in names[segments[:length]]
    )
    frequent = [prefix for prefix, count in uses.most_common(PATHS_MAX) if count >= SHARE_MIN * max(uses.values())]
    return ["/".join(["", *prefix, KEY]) for prefix in frequent]


def _names(paths: Sequence[tuple[HttpExchange, Prefix]], evidence: Sequence[str]) -> dict[Prefix, set[str]]:
    """A segment is a name if a change at its parent has mentioned it, or if one of these methods succeeded on it."""
    mentioned: set[tuple[Prefix, str]] = set()
    names: defaultdict[Prefix, set[str]] = defaultdict(set)
    for row, segments in paths:
        for length, segment in enumerate(segments):
            is_changed = length == len(segments) - 1 and row.method in evidence and is_accepted_change(row)
            is_changed &= row.method != "DELETE" or "?" not in row.path  # A query selects from a collection.
            is_named = is_changed or (segments[:length], unquote(segment)) in mentioned
            if is_named and not any(part.startswith("_") for part in segments[: length + 1]):
                names[segments[:length]].add(segment)
        mentioned.update((segments, name) for name, _ in creations_by(row))
    return dict(names)


def _is_inside_object(prefix: Prefix, names: dict[Prefix, set[str]]) -> bool:
    return any(prefix[length] in names.get(prefix[:length], ()) for length in range(len(prefix)))
