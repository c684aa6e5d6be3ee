"""The records from which the items of the checklist are judged: their runs, and the reasons why some had none."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Self

from seatrial.checkers.problems import ONLY_WARNINGS, Doubt, DoubtKind, Problem, Signature
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.search.draw.facts import has_accepted_no_write, why_not_started
from seatrial.harness.search.findings.effects import effects_of
from seatrial.harness.search.findings.examination import Examination, doubts_of
from seatrial.harness.search.findings.item_evidence import ItemEvidence, Lack, Needs
from seatrial.harness.trial.judge.participation import describe_outsiders, outsiders_in

REASON_CHARACTERS: Final = 600  # A doubt may quote both an answer and a log line.
NO_RECORDS: Final = ItemEvidence(Needs.UNMET, "its trial left no records")


@dataclass(frozen=True, slots=True, kw_only=True)
class ItemRun:
    """One run of an item.

    Attributes:
        effects: Those of the faults that it injected.
        failures: The problems that a search counts.
        known_outages: The findings that it has met without waiting them out.
        documented: The problems that the system's manual permits.
        warnings: The problems that a stored run has only as warnings. They keep its item from passing.
        doubts: Why it is no pass, apart from `ineffective_faults`.
        outsiders: A sentence on the nodes that took no part in the cluster, or "".
    """

    evidence: ItemEvidence
    effects: frozenset[str] = frozenset()
    failures: Sequence[Problem] = ()
    known_outages: Sequence[Signature] = ()
    documented: Sequence[Problem] = ()
    warnings: Sequence[Problem] = ()
    doubts: Sequence[Doubt] = ()
    ineffective_faults: Sequence[Doubt] = ()
    outsiders: str = ""
    has_accepted_no_write: bool = False

    @classmethod
    def of(cls, summary: RunSummary, examination: Examination, nodes: int) -> Self:
        injected = [kind for kind, count in summary.faults.injected.items() if count]
        outsiders = outsiders_in(summary.not_tested)
        return cls(
            evidence=examination.item or NO_RECORDS,
            effects=effects_of(injected, nodes),
            failures=[failure.problem for failure in examination.failures],
            known_outages=[outage.problem.signature for outage in examination.unproven_outages],
            documented=[problem for problem in summary.problems if problem.documented],
            warnings=[one for one in summary.edition_warnings if one.signature.anomaly not in ONLY_WARNINGS],
            doubts=doubts_of(summary),
            ineffective_faults=[doubt for doubt in summary.doubts if doubt.kind is DoubtKind.FAULT_WITHOUT_EFFECT],
            outsiders=describe_outsiders(outsiders) if outsiders else "",
            has_accepted_no_write=has_accepted_no_write(summary),
        )

    @property
    def signatures(self) -> frozenset[Signature]:
        return frozenset(problem.signature for problem in self.failures)


@dataclass(frozen=True, slots=True)
class Gap:
    """The reason why an item is not tested. It takes the place of a run if the item has had none."""

    reason: str
    lack: Lack | None = None
    has_met_finding: bool = False


def why_size_is_unusable(summary: RunSummary, nodes: int) -> str:
    """Return why an item with its own number of nodes does not apply, given that its trial never reached its load."""
    return f"the system does not run with {nodes} nodes: {why_not_started(summary)}"[:REASON_CHARACTERS]
