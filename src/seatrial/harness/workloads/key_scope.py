"""Restricts a checker to one workload's operations, selected by key prefix.

Invariant: the history alone determines which workload an operation belongs to, so a stored run can be checked again.
The selected operations keep the indexes that they have in the whole history.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from seatrial.checkers.base import Checker, Evidence, Validity, Verdict
from seatrial.checkers.durability import Durability, with_lost_writes
from seatrial.checkers.linear.checker import Linearizability
from seatrial.checkers.registry import with_coverage
from seatrial.checkers.txn.checker import Transactional
from seatrial.harness.workloads.base import Workload


@dataclass(frozen=True, slots=True)
class ScopedChecker:
    """Wraps a checker so that it sees only one workload's operations, whose keys begin with `prefix`.

    For a linearizability or transaction checker, the verdict also lists the acknowledged writes that are missing from
    the final reads. Each function in `notes` may add a note to the verdict.
    """

    checker: Checker
    workload: str
    prefix: str
    has_final_reads: bool = True
    notes: Sequence[Callable[[Evidence], str | None]] = ()

    @property
    def name(self) -> str:
        return f"{self.checker.name} ({self.workload})"

    def check(self, evidence: Evidence) -> Verdict:
        owned = evidence.history.select(lambda op: op.key is not None and op.key.startswith(self.prefix))
        evidence, checker = replace(evidence, history=owned), self.checker
        verdict = with_coverage(checker.check(evidence), owned, checker)
        # Also count the lost writes. A linearizable history has none, but a weaker isolation level can hold even though
        # writes were lost.
        if self.has_final_reads and evidence.duration_ns:
            if isinstance(checker, Transactional):
                verdict = with_lost_writes(verdict, Durability().check(evidence))
            elif isinstance(checker, Linearizability) and verdict.validity is Validity.INVALID:
                verdict = with_lost_writes(verdict, Durability(checker.initial).check(evidence))
        if notes := [note for describe in self.notes if (note := describe(evidence))]:
            verdict = replace(verdict, stats={**verdict.stats, "notes": [*verdict.stats.get("notes", ()), *notes]})
        return replace(verdict, checker=self.name)


def prefix_of(workload: Workload) -> str:
    """Return the prefix of all keys that the workload uses."""
    return next((one.prefix for one in workload.checkers() if isinstance(one, ScopedChecker)), f"{workload.name}.")
