"""Decides the result of an item from the runs of the whole checklist.

Invariant: `judge_item` is pure, and nothing else makes or changes an `ItemResult`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from textwrap import shorten
from typing import Final

from seatrial.checkers.answers.rules import ANSWER_CHANGED
from seatrial.checkers.problems import LOSSES, OF_STATUSES, Harm, Problem, Signature
from seatrial.harness.search.checklist.item_runs import REASON_CHARACTERS, Gap, ItemRun
from seatrial.harness.search.checklist.table import ItemName
from seatrial.harness.search.findings.effects import is_less
from seatrial.harness.search.findings.item_evidence import Lack, Needs

MESSAGE_CHARACTERS: Final = 200
ELSEWHERE: Final = "which does not need this item's fault"

# The runs and gaps of each item, the oldest first. The items are in the order of the checklist.
RunsByItem = Mapping[str, Sequence[ItemRun | Gap]]


class ItemState(StrEnum):
    """The states of an item."""

    PENDING = "pending"
    NOT_TESTED = "not tested"
    PASSED = "passed"
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class ItemResult:
    """The result of an item. `signatures` are those of the problems that have failed it."""

    state: ItemState
    detail: str = ""
    lack: Lack | None = None
    signatures: frozenset[Signature] = frozenset()
    has_met_finding: bool = False

    @property
    def has_stalled(self) -> bool:
        return self.lack is Lack.WRITES and self.state is ItemState.NOT_TESTED


@dataclass(frozen=True, slots=True)
class _Attributed:
    """A run, with the problems that are its item's `own`, and the `foreign` ones for which another item answers."""

    run: ItemRun
    own: Sequence[Problem]
    foreign: Sequence[Signature]


def judge_item(name: str, runs_by_item: RunsByItem, faultless: Collection[Signature] = ()) -> ItemResult:
    """Return the result of an item. `faultless` has the problems that any run has shown without a fault.

    It fails if any run has a problem of its own. Otherwise it passes if any run has no gap, and is else not tested for
    the latest reason.
    """
    records = [
        _attribute(record, name, runs_by_item, faultless) if isinstance(record, ItemRun) else record
        for record in runs_by_item.get(name, ())
    ]
    if failed := [record for record in records if isinstance(record, _Attributed) and record.own]:
        signatures = frozenset(problem.signature for record in failed for problem in record.own)
        return ItemResult(ItemState.FAILED, _describe_failures(failed), _lack_after_failure(failed[-1]), signatures)
    gaps: list[Gap] = []
    passes: list[str] = []
    for record in records:
        if isinstance(record, Gap):
            gaps.append(record)
            if record.lack is Lack.WORKING_FAULT:
                break  # A later trial has run without the item's fault.
        elif gap := _gap_in(record):
            gaps.append(gap)
        else:
            passes.append(record.run.evidence.detail + _remark_on(record.foreign))
        if name == ItemName.LEADER_KILLED and not passes and gaps[-1].lack is Lack.WRITES:
            break  # A second trial must not hide that the first one stalled.
    if passes:
        return ItemResult(ItemState.PASSED, passes[-1])
    if gaps:
        return ItemResult(
            ItemState.NOT_TESTED, gaps[-1].reason, gaps[-1].lack, has_met_finding=gaps[-1].has_met_finding
        )
    return ItemResult(ItemState.PENDING)


def _attribute(run: ItemRun, name: str, runs_by_item: RunsByItem, faultless: Collection[Signature]) -> _Attributed:
    foreign = sorted(one for one in run.signatures if _is_foreign(one, name, run, runs_by_item, faultless))
    may_be_of_further_outage = run.evidence.lack is Lack.OWN_FAULT
    own = [] if may_be_of_further_outage else [problem for problem in run.failures if problem.signature not in foreign]
    return _Attributed(run, own, foreign)


def _is_foreign(
    signature: Signature, name: str, run: ItemRun, runs_by_item: RunsByItem, faultless: Collection[Signature]
) -> bool:
    """Return whether another item answers for a problem.

    Those that need no fault and resemble each other fail only the first item that shows any. One that another item
    shows with fewer or milder faults fails only that item, unless clients saw wrong data: an item's own claim has then
    not held.
    """
    runs = [(item, other) for item, records in runs_by_item.items() for other in records if isinstance(other, ItemRun)]
    if signature in faultless:
        alike = set(filter(signature.resembles, faultless))
        showing_items = [item for item, other in runs if not alike.isdisjoint(other.signatures)]
        return name != showing_items[0]
    if signature.harm is Harm.DATA and signature.anomaly not in OF_STATUSES:
        return False
    return any(signature in other.signatures and is_less(other.effects, run.effects) for _, other in runs)


def _describe_failures(failed: Iterable[_Attributed]) -> str:
    """Describe the latest failed run, and the earlier ones too if they had further problems."""
    detail = ""
    described: set[Signature] = set()
    for record in failed:
        signatures = {problem.signature for problem in record.own}
        earlier = "" if described <= signatures else f" Also {detail}"
        detail = _describe_failure(record) + earlier
        described |= signatures
    return detail


def _describe_failure(record: _Attributed) -> str:
    worst = min(record.own, key=lambda problem: problem.signature.rank)
    detail = f"{worst.signature.describe()}: {shorten(worst.message, MESSAGE_CHARACTERS, placeholder=' ...')}"
    evidence = record.run.evidence
    if evidence.needs is Needs.MET and not _has_lost_write(record):
        return f"{detail} (the trial also showed: {evidence.detail})"
    return detail


def _has_lost_write(record: _Attributed) -> bool:
    return any(problem.signature.anomaly == "lost-write" for problem in record.own)


def _lack_after_failure(record: _Attributed) -> Lack | None:
    """Return what a failed run has left untested. After a lost write, no further evidence is of use."""
    lack = record.run.evidence.lack
    if _has_lost_write(record):
        return None
    return Lack.SOUND_TRIAL if lack in (Lack.SNAPSHOT, Lack.TRANSFER) else lack


def _gap_in(record: _Attributed) -> Gap | None:
    """Return why a run without a problem of its own is no pass, or None if it is one."""
    run, evidence = record.run, record.run.evidence
    objections = [] if evidence.lack is Lack.OWN_FAULT else [*_objections_to(run)]
    lack = _lack_despite_objections(run) if objections else evidence.lack
    if lack in (Lack.WRITES, Lack.WORKING_FAULT) and (record.foreign or run.documented):  # That may be the cause.
        lack = Lack.SOUND_TRIAL
    if run.known_outages:
        reason = f"its trial met the finding {_listed(run.known_outages)}, and ended without the full wait"
        return Gap(reason, lack, has_met_finding=True)
    ended_by = {doubt.caused_by for doubt in run.doubts}
    if obstacles := [signature for signature in record.foreign if signature in ended_by or _is_loss(signature)]:
        return Gap(f"its evidence is incomplete because of {_listed(obstacles)}, {ELSEWHERE}", lack)
    if objections:
        return Gap(objections[0][:REASON_CHARACTERS] + _remark_on(record.foreign), lack)
    if evidence.needs is Needs.UNMET:
        return Gap(evidence.detail + _remark_on(record.foreign), lack)
    return None


def _objections_to(run: ItemRun) -> Iterator[str]:
    """Yield each reason for which a run's evidence does not count."""
    for problem in run.documented:
        yield f"the system documents its {problem.signature.anomaly}: {problem.documented}"
    if run.outsiders:
        yield run.outsiders
    # Evidence that is incomplete already names a fault without an effect.
    ineffective_faults = run.ineffective_faults if run.evidence.needs is Needs.MET else ()
    for doubt in (*run.doubts, *ineffective_faults):
        yield f"its trial had no verdict: {doubt.text}"
    for warning in run.warnings:
        yield f"its trial had a warning: {warning.message}"


def _lack_despite_objections(run: ItemRun) -> Lack | None:
    lack = run.evidence.lack
    if run.has_accepted_no_write:
        return Lack.ANY_WRITE
    may_have_stopped_writes = lack is Lack.WRITES and bool(run.doubts)
    return Lack.SOUND_TRIAL if lack in (Lack.SNAPSHOT, Lack.TRANSFER) or may_have_stopped_writes else lack


def _is_loss(signature: Signature) -> bool:
    """Return whether it means that data has not survived, which every item claims."""
    return signature.anomaly in (*LOSSES, ANSWER_CHANGED)


def _remark_on(foreign: Sequence[Signature]) -> str:
    return f"; the trial also showed {_listed(foreign)}, {ELSEWHERE}" if foreign else ""


def _listed(signatures: Iterable[Signature]) -> str:
    return " and ".join(dict.fromkeys(signature.describe() for signature in signatures))
