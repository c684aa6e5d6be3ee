"""Compares faults by what they do to a cluster, because one bug shows under several of their names."""

from __future__ import annotations

import signal
from collections.abc import Collection, Iterable, Mapping
from typing import Any, Final

from seatrial.fault_traits import Trait
from seatrial.harness.faults.base import has_restarted_target
from seatrial.history import FaultEvent, StatusSample

# The faults of a row have the same effect. Any other fault has an effect of its own.
SAME_EFFECT: Final = (
    ("partition", "isolate", "cut", "timeout", "reset", "flapping", "bridge", "majorities-ring"),  # Links are down.
    ("latency", "reorder", "bandwidth"),  # Messages arrive late.
    ("terminate", "restart"),  # Nodes stop gracefully.
    ("power-failure", "ext4-power-failure"),  # Nodes lose what they have not synced.
    ("clock-skew", "clock-jump"),
)
# Each of these effects can make a leader lose its office while it keeps running. The plainest come first.
DEPOSING: Final = (
    *("partition", "pause", "latency", "packet-loss", "slow-disk", "delay-call", "stall-output", "cpu", "preempt"),
    "transfer-leadership",
)
STOPS: Final = ("kill", "terminate")
# Each of these effects includes the listed ones. The nearest comes first.
INCLUDED: Final = {"power-failure": STOPS, "kill-all": STOPS, "kill": ("terminate",)}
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


def is_less(effects: frozenset[str], others: frozenset[str]) -> bool:
    """Return whether the others do all that these effects do, and more. For example, a power failure also kills."""
    included = {milder for effect in others for milder in INCLUDED.get(effect, ())}
    return effects <= others | included and not others <= effects


def stand_ins(kinds: Iterable[str], among: Iterable[str]) -> dict[str, str]:
    """Map the faults of `among` that can depose a leader in another way than `kinds` do, to the effect they replace.

    They replace only one effect, so a bug that needs both a partition and late messages still needs both.
    """
    effects = {_EFFECTS.get(kind, kind) for kind in kinds}
    replaced = next((effect for effect in DEPOSING if effect in effects), None)
    if replaced is None:
        return {}
    others = set(DEPOSING) - effects
    return {kind: replaced for kind in among if _EFFECTS.get(kind, kind) in others}


def milder_faults(effects: Collection[str], fatal: Collection[str]) -> dict[str, str]:
    """Map each fault that has one of these effects and a further one, to a fault that lacks the further one.

    The kinds in `fatal` were seen to end a process as a kill does.
    """
    milder = {}
    for kind in (*INCLUDED, *_EFFECTS, *fatal):
        effect = _EFFECTS.get(kind, kind)
        included = STOPS if kind in fatal else INCLUDED.get(effect, ())
        shared = [other for other in included if other in effects]
        if shared and effect not in effects:
            milder[kind] = shared[0]
    return milder


def fatal_kinds(events: Iterable[FaultEvent]) -> tuple[str, ...]:
    """Return the kinds of fault that have ended a process abruptly, although they need not do so."""
    return tuple(sorted({event.fault for event in events if _was_fatal(event)}))


def _was_fatal(event: FaultEvent) -> bool:
    evidence: Mapping[str, Any] = event.evidence or {}
    if _EFFECTS.get(event.fault) == "terminate":
        statuses = {process["exit_status"] for process in evidence.get("processes", ())}
        return bool(statuses & {-signal.SIGTERM, -signal.SIGKILL})
    return has_restarted_target(evidence)


def majority_stops(faults: Iterable[FaultEvent], nodes: int) -> tuple[str, ...]:
    """Return the kinds of fault that have stopped most of the nodes at once."""
    stops = (fault for fault in faults if fault.has(Trait.STOPS_PROCESS))
    return tuple(sorted({stop.fault for stop in stops if 2 * len(stop.targets) > nodes}))


def has_deposed_leader(statuses: Iterable[StatusSample]) -> bool:
    """Return whether a leader's term of office ended without a restart of its process."""
    terms: dict[tuple[str, int, int | None], int | None] = {}
    for sample in (sample for sample in statuses if sample.role is not None):
        process = sample.group, sample.node, sample.incarnation
        if process in terms and (sample.role, sample.term) != ("leader", terms[process]):
            return True
        if sample.role == "leader":
            terms[process] = sample.term
    return False
