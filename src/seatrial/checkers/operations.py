"""The checkers of the operations that a system declares. They have no model of those operations."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from seatrial.assumptions import Assumption, Check, Edition, given_by
from seatrial.checkers.access import DECLARED_CHANGE
from seatrial.checkers.base import Anomaly, Evidence, Verdict
from seatrial.checkers.findings import Findings
from seatrial.checkers.problems import REQUEST_HANGS
from seatrial.fault_traits import Trait
from seatrial.history import OpType

DIFFERENT_ANSWERS: Final = "different-answers"
ANSWER_CHANGED: Final = "answer-changed"


@dataclass(frozen=True, slots=True, kw_only=True)
class OperationsRecord:
    """The observations of a healthy cluster's operations.

    Attributes:
        compared: The number of requests whose answers were compared between nodes.
        recalled: The number of requests whose answers were compared with those before a fault.
        repeated: The number of requests that had timed out, and were sent again.
        ignored: A sentence for each part of the answers that was not compared.
        survives: The crashes that the system claims to survive on all nodes.
    """

    anomalies: Sequence[Anomaly] = ()
    compared: int = 0
    recalled: int = 0
    repeated: int = 0
    ignored: Sequence[str] = ()
    survives: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class Operations:
    """Reports requests that never end, replicas that answer differently, and answers that change in a fault."""

    record: OperationsRecord
    name = "operations"

    def checks(self, evidence: Evidence) -> list[Check]:
        checks = [
            Check(
                "that every request ends", given_by("a declared operation ends"), [REQUEST_HANGS], edition=Edition.BASE
            ),
            Check(
                "the answers of replicas",
                given_by("a declared read returns replicated state"),
                [DIFFERENT_ANSWERS],
                edition=Edition.BASE,
            ),
        ]
        if not self.record.recalled:
            return checks
        loses_unsynced_data = any(event.has(Trait.LOSES_UNSYNCED_DATA) for event in evidence.faults)
        crash = "power-failure" if loses_unsynced_data else "kill"
        durability = Assumption(
            statement="acknowledged changes are durable",
            otherwise=f"the system does not claim to survive a {crash} of all nodes",
            advice="see survives_on_all_nodes",
            declared=crash in self.record.survives,
        )
        return [*checks, Check("that answers survive a restart", durability, [ANSWER_CHANGED], edition=Edition.BASE)]

    def check(self, evidence: Evidence) -> Verdict:
        record = self.record
        stats = {"compared": record.compared, "recalled": record.recalled, "repeated": record.repeated}
        return replace(Findings(self.name, record.anomalies).verdict(stats), examined=sum(stats.values()))


class AcceptedChanges:
    """Notes the declared changes that the system never accepted, because those have not been tested."""

    name = "accepted-changes"

    def check(self, evidence: Evidence) -> Verdict:
        changes = [op for op in evidence.history if op.f.startswith(DECLARED_CHANGE)]
        accepted = {op.f for op in changes if op.type is OpType.OK}
        errors = {op.f: op.error for op in changes if op.error and op.f not in accepted}
        notes = [f"{f} was never accepted (last error: {error})" for f, error in errors.items()]
        verdict = Findings(self.name).verdict({"accepted": len(accepted), "notes": notes})
        return replace(verdict, examined=sum(op.type is OpType.OK for op in changes))
