"""Helpers for the wording of messages."""

from __future__ import annotations

from collections.abc import Sequence


def plural(count: int, one: str, many: str = "") -> str:
    """Format a count with its noun: "1 fault", "1,200 faults"."""
    return f"{count:,} {one if count == 1 else many or one + 's'}"


def node_names(targets: Sequence[int]) -> str:
    """Format node numbers, as in "node 1", "nodes 1 and 3" or "nodes 1, 2 and 3"."""
    names = [str(node) for node in targets]
    if len(names) == 1:
        return f"node {names[0]}"
    return f"nodes {', '.join(names[:-1])} and {names[-1]}"


def shared_length(one: str, other: str) -> int:
    """Return the length of the beginning that two texts have in common."""
    pairs = enumerate(zip(one, other, strict=False))
    return next((at for at, (ours, theirs) in pairs if ours != theirs), min(len(one), len(other)))


def excerpts(one: str, other: str, width: int) -> tuple[str, str]:
    """Return up to `width` characters of each text. They begin late enough to show the first difference."""
    shared = shared_length(one, other)
    if one == other or shared < width * 3 // 4 or max(len(one), len(other)) <= width:
        return one[:width], other[:width]
    start = shared - width // 4
    return f"…{one[start:]}"[:width], f"…{other[start:]}"[:width]
