"""Describes the run of an item for the checklist, which decides later which of its problems are the item's own."""

from __future__ import annotations

from collections.abc import Collection
from functools import partial
from typing import Final

from msgspec import structs

from seatrial.checkers.problems import ONLY_WARNINGS, DoubtKind, Signature
from seatrial.checkers.recovery_audit import ACKNOWLEDGED_BY
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.search.checklist.items import ItemRun
from seatrial.harness.search.draw.facts import why_not_started
from seatrial.harness.search.findings.effects import effects_of
from seatrial.harness.search.findings.examination import Examination, doubts_of
from seatrial.harness.search.findings.item_outcome import ItemOutcome, ItemState, Lack
from seatrial.harness.trial.judge.conditions import NOTHING_ACKNOWLEDGED
from seatrial.harness.trial.judge.participation import describe_outsiders, outsiders_in

REASON_CHARACTERS: Final = 300


def item_run(summary: RunSummary, examination: Examination, nodes: int) -> ItemRun:
    return ItemRun(
        outcome_without=partial(_outcome_without, summary, examination),
        signatures=frozenset(failure.problem.signature for failure in examination.failures),
        effects=effects_of((kind for kind, count in summary.faults.injected.items() if count), nodes),
        ended_by=frozenset(doubt.caused_by for doubt in summary.doubts if doubt.caused_by),
    )


def why_size_is_unusable(summary: RunSummary, nodes: int) -> str:
    """Return why an item with its own number of nodes does not apply, given that its trial never reached its load."""
    return f"the system does not run with {nodes} nodes: {why_not_started(summary)}"[:REASON_CHARACTERS]


def _outcome_without(summary: RunSummary, examination: Examination, signatures: Collection[Signature]) -> ItemOutcome:
    problems = tuple(problem for problem in summary.problems if problem.signature not in signatures)
    failures = [failure for failure in examination.failures if failure.problem.signature not in signatures]
    return outcome_of(structs.replace(summary, problems=problems), structs.replace(examination, failures=failures))


def outcome_of(summary: RunSummary, examination: Examination) -> ItemOutcome:
    """Return the outcome of an item from its run's verdict, and from the evidence that the worker has found."""
    shown = examination.item or ItemOutcome(ItemState.NOT_TESTED, "its trial left no records")
    # Whatever has spoiled this trial would spoil a longer one too, but perhaps not a restart alone.
    lack = Lack.RESTART if shown.lack in (Lack.SNAPSHOT, Lack.TRANSFER) else shown.lack
    if shown.lack is Lack.OWN_FAULT:
        return shown
    if examination.failures:
        failed = ItemOutcome.of_problems([failure.problem for failure in examination.failures])
        is_loss = any(failure.problem.signature.anomaly == "lost-write" for failure in examination.failures)
        also = f" (the trial also showed: {shown.detail})" if shown.state is ItemState.PASSED and not is_loss else ""
        return structs.replace(
            failed, detail=failed.detail + also, failover_s=shown.failover_s, lack=None if is_loss else lack
        )
    reasons = [f"the system documents its {one.signature.anomaly}: {one.documented}" for one in summary.problems]
    if outsiders := outsiders_in(summary.not_tested):
        reasons.append(describe_outsiders(outsiders))
    doubts = doubts_of(summary)
    if doubts and lack is Lack.WRITES:  # The cause of the doubt may also have stopped the writes.
        lack = Lack.RESTART
    if _has_accepted_no_write(summary):
        lack = Lack.ANY_WRITE
    if shown.state is ItemState.PASSED:
        doubts += [doubt for doubt in summary.doubts if doubt.kind is DoubtKind.FAULT_WITHOUT_EFFECT]
    reasons += [f"its trial had no verdict: {doubt.text}" for doubt in doubts]
    warnings = [one for one in summary.edition_warnings if one.signature.anomaly not in ONLY_WARNINGS]
    reasons += [f"its trial had a warning: {one.message}" for one in warnings]
    return (
        ItemOutcome(ItemState.NOT_TESTED, reasons[0][:REASON_CHARACTERS], shown.failover_s, lack) if reasons else shown
    )


def _has_accepted_no_write(summary: RunSummary) -> bool:
    """A slow cluster may have accepted only the writes of the audit, which are not in the history."""
    has_doubt = any(doubt.subject == NOTHING_ACKNOWLEDGED for doubt in summary.doubts)
    return has_doubt and not any(checker.stats.get(ACKNOWLEDGED_BY) for checker in summary.checkers)
