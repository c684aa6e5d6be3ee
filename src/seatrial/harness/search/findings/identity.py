"""The identity of a finding, and the one function that decides whether a failure has it.

Stored entries and the findings of the running search are both compared with a failure by `explains`.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import Final, Self

from seatrial.checkers.problems import Signature
from seatrial.harness.faults.process import Kill, KillAll
from seatrial.harness.search.findings.effects import effects_of, like, milder_faults, stand_ins
from seatrial.harness.search.findings.examination import Failure
from seatrial.harness.trial.shrinking.sequences import Case, cases_of, is_explained

KILLS: Final = frozenset({Kill.name, KillAll.name})


class Fit(IntEnum):
    """How well a known cause explains a failure, the best first. A control can decide the two in the middle."""

    YES = 0
    FURTHER_FAULTS = 1  # The failure had other faults too. It is another bug if it recurs without the known ones.
    HARSHER_FAULTS = 2  # The failure is another bug unless it recurs with the known faults in place of its own.
    NO = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class Cause:
    """A signature, and the faults or changes after which it occurred.

    Attributes:
        also: The further signatures of a stored entry.
        faults: The kinds of fault.
        is_minimal: Whether the failure was seen to need each fault.
        has_deposed_leader: Whether a leader lost its office while it kept running.
        majority_stops: The kinds of fault that have stopped most of the nodes at once.
        fatal_kinds: The kinds of fault, such as a disk error, that have ended a process abruptly.
        objects: The failed objects of declared operations.
        sequences: The changes that it needs, with each field that they damage, once it is shrunk to one object.
    """

    signature: Signature
    also: tuple[Signature, ...] = ()
    faults: tuple[str, ...] = ()
    nodes: int = 3
    is_minimal: bool = False
    has_deposed_leader: bool = False
    majority_stops: tuple[str, ...] = ()
    fatal_kinds: tuple[str, ...] = ()
    objects: Sequence[Case] = ()
    sequences: Sequence[Case] = ()

    @classmethod
    def of(cls, failure: Failure, nodes: int) -> Self:
        """Describe one problem of a run with so many nodes."""
        return cls(
            signature=failure.problem.signature,
            faults=failure.kinds,
            nodes=nodes,
            has_deposed_leader=failure.has_deposed_leader,
            majority_stops=failure.majority_stops,
            fatal_kinds=failure.fatal_kinds,
            objects=cases_of(failure.problem),
        )

    @property
    def effects(self) -> frozenset[str]:
        return effects_of(self.faults, self.nodes)

    @property
    def has_stopped_majority(self) -> bool:
        return bool(self.majority_stops) or KillAll.name in self.faults

    def signature_for(self, signature: Signature) -> Signature | None:
        """Return the signature under which this cause knows a problem, or None. `OldCause` overrides this."""
        return signature if signature in (self.signature, *self.also) else None


def explains(known: Cause, seen: Cause) -> Fit:
    """Return whether a failure is the known bug.

    Failed objects are compared by their changes, if the known bug has been shrunk to a sequence. Otherwise, the
    signature decides. If that fits many bugs, the faults must fit too.
    """
    if known.sequences and seen.objects:
        return Fit.YES if all(is_explained(case, known.sequences) for case in seen.objects) else Fit.NO
    signature = known.signature_for(seen.signature)
    if signature is None:
        return Fit.NO
    return fit_of_faults(known, seen) if signature.is_weak else Fit.YES


def fit_of_faults(known: Cause, seen: Cause) -> Fit:
    """Return how well the faults of a known cause account for those of a failure, whatever their signatures."""
    fit = _fit_of_kinds(known, seen, seen.faults)
    if fit is not Fit.NO or seen.objects:  # Failed objects are compared by the severity of their faults.
        return fit
    milder = milder_faults_for(known, seen)
    if_milder = _fit_of_kinds(known, seen, [milder.get(kind, kind) for kind in seen.faults])
    return Fit.NO if if_milder is Fit.NO else Fit.HARSHER_FAULTS


def faults_among(kinds: Collection[str], known: Cause, seen: Cause) -> set[str]:
    """Return those kinds of fault in a failure's run that count as the known cause's."""
    return {*like(known.faults, kinds, _fewest_nodes(known, seen)), *_stand_ins(known, seen, kinds)}


def milder_faults_for(known: Cause, seen: Cause) -> dict[str, str]:
    """Map the faults that do more than one of the known cause's, to those that do only as much."""
    effects = {*effects_of(known.faults, _fewest_nodes(known, seen)), *_stand_ins(known, seen, ())}
    return milder_faults(effects, seen.fatal_kinds)


def _fit_of_kinds(known: Cause, seen: Cause, kinds: Sequence[str]) -> Fit:
    nodes, replaced = _fewest_nodes(known, seen), _stand_ins(known, seen, kinds)
    had, needed = effects_of((replaced.get(kind, kind) for kind in kinds), nodes), effects_of(known.faults, nodes)
    if had == needed:
        return Fit.YES
    if known.is_minimal:  # The known bug needs each of its faults.
        return Fit.FURTHER_FAULTS if had > needed else Fit.NO
    if needed and had.isdisjoint(needed):
        return Fit.NO
    return Fit.YES if had < needed else Fit.FURTHER_FAULTS


def _stand_ins(known: Cause, seen: Cause, among: Collection[str]) -> dict[str, str]:
    """Map the faults that count as one of the known cause's, because both runs were seen to have the same effect."""
    replaced: dict[str, str] = {}
    if known.has_deposed_leader and seen.has_deposed_leader:
        replaced |= stand_ins(known.faults, among)
    if known.has_stopped_majority and set(seen.majority_stops) - set(known.faults):
        for kill in KILLS.intersection(known.faults):
            replaced |= dict.fromkeys(KILLS.difference(known.faults), kill)
    return replaced


def _fewest_nodes(known: Cause, seen: Cause) -> int:
    """Return the size at which the effects of their faults are compared."""
    return 1 if known.nodes == 1 else seen.nodes
