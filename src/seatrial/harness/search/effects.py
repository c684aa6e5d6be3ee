"""Compares faults by what they do to a cluster, because one bug shows under several of their names."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

# The faults of a row have the same effect. Any other fault has an effect of its own.
SAME_EFFECT: Final = (
    ("partition", "isolate", "cut", "timeout", "reset", "flapping", "bridge", "majorities-ring"),  # Links are down.
    ("latency", "reorder", "bandwidth"),  # Messages arrive late.
    ("terminate", "restart"),  # Nodes stop gracefully.
    ("power-failure", "ext4-power-failure"),  # Nodes lose what they have not synced.
    ("clock-skew", "clock-jump"),
)
_EFFECTS: Final = {kind: row[0] for row in SAME_EFFECT for kind in row}
_EFFECTS_ON_ONE_NODE: Final = _EFFECTS | {"kill-all": "kill"}


def effects_of(kinds: Iterable[str], nodes: int) -> frozenset[str]:
    """Return the effects of these kinds of fault on a cluster. Each is named after one fault that has it."""
    effects = _EFFECTS_ON_ONE_NODE if nodes == 1 else _EFFECTS
    return frozenset(effects.get(kind, kind) for kind in kinds)


def like(kinds: Iterable[str], among: Iterable[str], nodes: int) -> frozenset[str]:
    """Return those of `among` that have the effect of one of `kinds`."""
    effects = effects_of(kinds, nodes)
    return frozenset(kind for kind in among if effects_of([kind], nodes) <= effects)
