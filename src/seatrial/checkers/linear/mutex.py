"""A lock for each key, which is never acquired while it is held, and never released while it is free."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final

from seatrial.checkers.base import Evidence, Validity, Verdict
from seatrial.checkers.linear.checker import Linearizability
from seatrial.checkers.linear.user_model import Model
from seatrial.history import Json, OpType

ACQUIRING: Final = frozenset({"acquire", "lock"})
LOCK_OPERATIONS: Final = ACQUIRING | {"release", "unlock"}
FREE, HELD = "free", "held"


@dataclass(frozen=True, slots=True, kw_only=True)
class Mutex(Linearizability):
    """The checker of locks. A history without lock operations is checked as a register that holds the lock's state."""

    def check(self, evidence: Evidence) -> Verdict:
        locking = evidence.history.select(lambda op: op.f in LOCK_OPERATIONS)
        if not len(locking):
            return Linearizability.check(self, evidence)
        model = Model(
            step=_step,
            initial=FREE if self.initial is None else HELD,
            name=self.name,
            ignores_values=True,
            is_refusal=lambda answer: answer is False,
        )
        verdict = model.check(replace(evidence, history=locking))
        if verdict.validity is Validity.VALID and _only_refuses_after_faults(evidence):
            reason = "every request for a lock was refused after the last fault: check that the workload releases them"
            verdict = replace(verdict, validity=Validity.UNKNOWN, reason=reason)
        if all(f not in self.operations for f, _ in evidence.history.first_of()):
            return verdict
        of_registers = Linearizability.check(self, evidence)
        worst = max(verdict, of_registers, key=lambda one: one.validity)
        return replace(worst, anomalies=(*verdict.anomalies, *of_registers.anomalies))


def _only_refuses_after_faults(evidence: Evidence) -> bool:
    """Return whether no lock was granted since the last fault began. To other checks, false is an acknowledgement."""
    began_ns = max((event.time_ns for event in evidence.faults if event.type == "inject"), default=0)
    later = (op for op in evidence.history if op.time_ns >= began_ns)
    answers = [op.value for op in later if op.type is OpType.OK and op.f in ACQUIRING]
    return bool(answers) and all(answer is False for answer in answers)


def _step(state: str, f: str, value: Json, answer: Json) -> str | None:
    before, after = (FREE, HELD) if f in ACQUIRING else (HELD, FREE)
    return after if state == before else None
