"""Describes the run of an item for the checklist, which decides later which of its problems are the item's own."""

from __future__ import annotations

from collections.abc import Collection
from functools import partial

from msgspec import structs

from seatrial.checkers.problems import Signature
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.search.checklist.evidence import outcome_of
from seatrial.harness.search.checklist.items import ItemRun
from seatrial.harness.search.findings.effects import effects_of
from seatrial.harness.search.findings.examination import Examination
from seatrial.harness.search.findings.item_outcome import ItemOutcome


def item_run(summary: RunSummary, examination: Examination, nodes: int) -> ItemRun:
    return ItemRun(
        outcome_without=partial(_outcome_without, summary, examination),
        signatures=frozenset(failure.problem.signature for failure in examination.failures),
        effects=effects_of((kind for kind, count in summary.faults.injected.items() if count), nodes),
        ended_by=frozenset(doubt.caused_by for doubt in summary.doubts if doubt.caused_by),
    )


def _outcome_without(summary: RunSummary, examination: Examination, signatures: Collection[Signature]) -> ItemOutcome:
    problems = tuple(problem for problem in summary.problems if problem.signature not in signatures)
    failures = [failure for failure in examination.failures if failure.problem.signature not in signatures]
    return outcome_of(structs.replace(summary, problems=problems), structs.replace(examination, failures=failures))
