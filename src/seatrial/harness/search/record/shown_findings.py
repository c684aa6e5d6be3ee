"""Describes findings as search.json lists them, and relates them to the items of the checklist that have shown them."""

from __future__ import annotations

import shlex
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from msgspec import structs

from seatrial.assumptions import how_to_set
from seatrial.checkers.problems import Harm, Signature
from seatrial.checkers.stops import StopKind
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.search.checklist.table import CHECKLIST, ItemName
from seatrial.harness.search.findings.finding_set import Finding, FindingSet
from seatrial.harness.search.findings.identity import Cause
from seatrial.harness.search.findings.stalls import STALLS
from seatrial.harness.search.findings.story import lines_of_story, story_of
from seatrial.harness.search.record.result import ShownFinding
from seatrial.harness.trial.runners.exact.run import awaits_tracing
from seatrial.harness.trial.settings.model import Trial

FROM_ENTRY: Final = "the script of the stored finding '{title}' fails in this way; if it is that bug, remove the entry"
AFTER_DELETION: Final = "it follows the deletion of a key; if the system has no such request, " + how_to_set(
    "supports_deletion", "false"
)


@dataclass(frozen=True, slots=True)
class ItemFailure:
    """One problem in a run of an item. An outage that did not get the full wait is not proven."""

    name: str
    trial: Trial
    cause: Cause
    is_proven: bool = True

    def describe_scenario(self) -> str:
        plan = FaultPlan.from_data(self.trial.plan)
        text = f"found by the item {self.name}, which {CHECKLIST[ItemName(self.name)].scenario_of(plan)}"
        may_be_full = self.cause.signature.anomaly in STALLS and any(fault.snapshot_wait for fault in plan.faults)
        return f"{text}; if that has filled a quota, {how_to_set('write_quota', 'N')}" if may_be_full else text


@dataclass(frozen=True, slots=True)
class FindingDescriptions:
    """The findings of a search at one moment.

    Attributes:
        routine: The templates of the log lines of passing runs.
        entry_titles: The stored findings whose scripts have failed only in another way, by those other signatures.
    """

    findings: FindingSet
    routine: Collection[str]
    failures_of_items: Sequence[ItemFailure]
    entry_titles: Mapping[Signature, str]
    crashes_at_deletion: bool = False

    def reported(self) -> list[ShownFinding]:
        return [self._described(first, related) for first, *related in self.findings.grouped()]

    def accepted(self) -> list[ShownFinding]:
        return [self._described(one, accepted=one.entry.accepted) for one in self.findings.accepted() if one.entry]

    def replays_by_item(self) -> dict[str, dict[Signature, str]]:
        """Return the problems of each item that are not accepted, each with the command that replays its finding."""
        replays: dict[str, dict[Signature, str]] = {}
        for failure in self.failures_of_items:
            if finding := self.findings.reported_for(failure.cause):
                replays.setdefault(failure.name, {})[failure.cause.signature] = finding.example.summary.replay
        return replays

    def _described(self, finding: Finding, related: Sequence[Finding] = (), accepted: str = "") -> ShownFinding:
        """Return a finding with those that the page shows under it."""
        example, failure, signature = finding.example, finding.failure, finding.signature
        was_cut_off = example.summary.has_stopped_for(StopKind.RECORDS_MISSING)  # It has no recording.
        can_debug = example.trial.runs_in.has_engine and not was_cut_off
        may_need_less = not finding.is_minimal and (not finding.is_short or len(failure.kinds) > 1)
        can_shrink = example.summary.is_invalid and may_need_less
        run = RunDirectory(example.directory)
        complaint = failure.story.complaint if failure.story else None
        origin, entry_title = self._origin_of(finding), self.entry_titles.get(signature)
        return ShownFinding(
            anomaly=signature.anomaly,
            message=failure.problem.message,
            after=list(failure.kinds),
            seeds=sorted(finding.seeds),
            first_cpu_s=round(finding.first_cpu_s, 1),
            faults=example.faults,
            run_directory=str(example.directory),
            replay=example.summary.replay,
            title=finding.title,
            harm=str(signature.harm),
            error=signature.error,
            place=signature.place,
            location=failure.problem.location,
            is_minimal=finding.is_minimal,
            is_new=not accepted and self.findings.entry_of(finding) is None,
            accepted=accepted,
            also=[other.signature.anomaly for other in related],
            related=self._described_related(related),
            story=story_of(failure, self.routine),
            story_lines=lines_of_story(failure, self.routine),
            rounds=failure.story.rounds if failure.story else (),
            life=failure.story.life if failure.story else None,
            is_untraced=failure.story is not None and awaits_tracing(run, failure.story),
            suspects=failure.story.suspects if failure.story else (),
            complaint=complaint.describe() if complaint else "",
            item=origin.name if origin else "",
            scenario=self._scenario_of(finding, origin),
            from_entry=FROM_ENTRY.format(title=entry_title) if entry_title else "",
            debug=shlex.join(["seatrial", "debug", str(example.directory)]) if can_debug else "",
            shrink=shlex.join(["seatrial", "run", str(run.trial), "--shrink"]) if can_shrink else "",
            reproduction=finding.reproduction and finding.reproduction.rate,
            verify=shlex.join(["seatrial", "verify", str(example.directory)]),
        )

    def _scenario_of(self, finding: Finding, origin: ItemFailure | None) -> str:
        if self.crashes_at_deletion and finding.signature.harm is Harm.CRASH and not finding.example.faults:
            return AFTER_DELETION
        return origin.describe_scenario() if origin else ""

    def _described_related(self, related: Sequence[Finding]) -> list[ShownFinding]:
        with_scripts = [first for first, *_ in self.findings.grouped_by_script()] if related else []
        return [structs.replace(self._described(one), has_own_script=one in with_scripts) for one in related]

    def _origin_of(self, finding: Finding) -> ItemFailure | None:
        """Return the item whose run is a finding's example or was shrunk to it, or else the first that has shown it."""
        alike = [one for one in self.failures_of_items if one.is_proven and one.cause.signature == finding.signature]
        showing = [one for one in alike if self.findings.reported_for(one.cause) is finding]
        with_its_seed = [one for one in showing if one.trial.seed == finding.example.trial.seed]
        return next(iter(with_its_seed or showing), None)
