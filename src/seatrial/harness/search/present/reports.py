"""Writes the files that follow from a campaign: search.json, its page, findings.toml and the coverage."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec import structs

from seatrial.findings_file import FINDINGS
from seatrial.harness.output.report.html import render_search
from seatrial.harness.output.rundir import write_whole
from seatrial.harness.search.findings.stored_findings import encode_findings
from seatrial.harness.search.present.gaps import best_setting, known_facts, not_tested, with_shared_reasons
from seatrial.harness.search.present.last_screen import commands_for, earlier_with_run
from seatrial.harness.search.present.short_names import ShortNames
from seatrial.harness.search.record.campaign import Campaign
from seatrial.harness.search.record.directory import OVERVIEW, RESULT
from seatrial.harness.search.record.journal import Began
from seatrial.harness.search.record.result import SearchResult
from seatrial.inputs.system_names import shown_name

UNFINISHED: Final = "the search has not finished"


@dataclass(frozen=True, slots=True)
class Reports:
    """The files of a search in `root`."""

    campaign: Campaign
    began: Began
    root: Path
    kept_rounds: int = 0
    names: ShortNames = field(default_factory=ShortNames)

    @property
    def system(self) -> str:
        return f"{shown_name(self.began.driver)} {self.began.base.version or ''}".strip()

    def result(self, problem: str) -> SearchResult:
        base, moved = self.began.base, self.campaign.moved
        result = self.campaign.result(problem)
        return structs.replace(
            result,
            not_tested=[*self.began.omitted, *result.not_tested],
            system=base.system,
            environment=moved.environment if moved else base.environment,
            seed=base.seed,
            shard=self.began.shard,
            options=dict(base.options),
            requested_faults=list(base.faults),
            why_not_exact=moved.reason if moved else self.began.why_not_exact,
            majority_serves=self.began.majority_serves,
            kept_rounds=self.kept_rounds,
        )

    def save(self, problem: str = UNFINISHED) -> SearchResult:
        """Write the files, and return the content of search.json. Raises OSError."""
        result = self.result(problem)
        findings = self.names.given_to(result.findings, self.root)
        result = structs.replace(result, findings=findings, report=str(self.root / OVERVIEW))
        if self.campaign.totals.coverage.programs:
            self.campaign.totals.coverage.save(self.root)
        if entries := self.campaign.to_store(self.began.base):
            write_whole(self.root / FINDINGS, encode_findings(entries, self.began.of_stress))
            result = structs.replace(result, findings_file=str(self.root / FINDINGS))
        self.write(result.to_data())
        return result

    def write(self, data: Mapping[str, Any]) -> None:
        write_whole(self.root / RESULT, json.dumps(data, indent=1) + "\n")
        write_whole(self.root / OVERVIEW, render_page(self.system, data, self.root))


def render_page(system: str, data: Mapping[str, Any], root: Path) -> str:
    """Return the page for the content of search.json, with the commands and the wording of the summary."""
    result = msgspec.convert(data, SearchResult)
    findings = []
    for finding, fields in zip(result.findings, data["findings"], strict=True):
        replay, debug, verify = commands_for(finding)
        replays = [one.replay for one in (finding, *finding.related)]  # Items of the checklist refer to these.
        commands = {"replay": replay, "debug": debug, "verify": verify, "replays": replays}
        findings.append({**fields, **commands, "with_same_run": earlier_with_run(finding, result.findings)})
    setting = best_setting(result) if result.validity == "VALID" else ""
    limits = {
        "Warnings": result.edition_warnings,
        "Not tested": not_tested(result),
        "Test more": [setting] * bool(setting),
    }
    checklist = msgspec.to_builtins(with_shared_reasons(result.checklist))
    shown = {**data, "findings": findings, "checklist": checklist, "facts": known_facts(result)}
    return render_search(system, shown, root, limits)
