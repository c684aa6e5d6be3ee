"""Ranks findings by the harm that they do to a user."""

from __future__ import annotations

from enum import Enum

from seatrial.harness.environments.local.persistence import CREATES, PRIVATE, Operation
from seatrial.harness.explore.confirmation import NO_FLUSH, Confirmation
from seatrial.harness.explore.findings import Finding
from seatrial.harness.explore.records import MODES, OUTAGES, Harm, strongest_mode


class Severity(Enum):
    """The harm of a finding, from the worst to the mildest."""

    SILENT = "data is lost or wrong after a reported success"
    DAMAGE = "existing data is damaged or unavailable"
    CONDITIONAL = "existing data is at risk, depending on the file system and the disk"
    PREVENTED = "the default options of ext4 prevent it"
    NO_DATA = "it occurs before any data exists"
    REMARK = "it does not affect the verdict"

    @property
    def rank(self) -> int:
        return list(Severity).index(self)

    @property
    def word(self) -> str:
        return "serious" if self.rank < Severity.PREVENTED.rank else "minor"


def _is_input(operation: Operation) -> bool:
    return operation.external and operation.kind in CREATES and operation.path not in PRIVATE


def severity_of(finding: Finding, found: Confirmation) -> Severity:
    kind = finding.first.symptom.kind
    if kind == Harm.CHECK_FAILS:
        is_silent = found.state.has_data
        has_data = is_silent or any(map(_is_input, found.state.before))
    else:
        is_silent = kind not in (*OUTAGES, "assertion-failed")
        has_data = any(one.state.has_data for one in finding.failures if not one.is_remark)
    if finding.first.is_remark:
        return Severity.REMARK
    if not has_data:
        return Severity.NO_DATA
    if found.file_systems == NO_FLUSH:
        return Severity.PREVENTED
    if MODES[strongest_mode(found.trail)].certainty == "possible":
        return Severity.CONDITIONAL
    return Severity.SILENT if is_silent else Severity.DAMAGE
