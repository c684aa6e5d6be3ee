"""Paths into JSON values, such as "raft.peers.0", as a system's TOML file writes them."""

from __future__ import annotations

from collections.abc import Mapping


def value_at(answer: object, path: str) -> object:
    """Return the value at a path. "." is the whole value, and a path that meets a null has the value None.

    Raises LookupError if a key or an index is missing.
    """
    here, rest = answer, path
    while rest:
        if here is None:
            return None
        if isinstance(here, Mapping) and rest in here:  # The last key may contain dots.
            return here[rest]
        step, _, rest = rest.partition(".")
        if isinstance(here, Mapping) and step in here:
            here = here[step]
        elif isinstance(here, list) and step.isdecimal() and int(step) < len(here):
            here = here[int(step)]
        elif step:
            raise LookupError(f"the response has no field {path!r}: {answer!r:.200}")
    return here


def values_at(answer: object, path: str) -> list[object]:
    """Return the values at a path in which `*` stands for each element of a list, or each value of an object.

    Nulls and missing fields are omitted.
    """
    before, star, after = f".{path}.".partition(".*.")
    try:
        here = value_at(answer, before.strip("."))
    except LookupError:
        return []
    if not star:
        return [] if here is None else [here]
    elements = list(here.values()) if isinstance(here, Mapping) else here
    if not isinstance(elements, list):
        return []
    return [value for element in elements for value in values_at(element, after.strip("."))]
