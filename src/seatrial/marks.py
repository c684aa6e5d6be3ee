"""Coverage marks: counters for named rare events, which show whether a search ever reached a code path.

    if truncated_own_suffix:
        reached("leader truncated its own uncommitted suffix")

A mark has no effect on behaviour and costs one dictionary update. Use marks only on rare paths, never on the hot path.
A name is a past-tense sentence, written as a string literal so that it can be listed, and is unique in the code (a tidy
test checks this).
"""

from __future__ import annotations

counts: dict[str, int] = {}


def reached(name: str) -> None:
    """Increment the counter of the mark `name`."""
    counts[name] = counts.get(name, 0) + 1


def taken() -> dict[str, int]:
    """Return the counts since the previous call and reset them."""
    seen = dict(counts)
    counts.clear()
    return seen
