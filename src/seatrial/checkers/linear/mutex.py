"""A lock for each key, which is never acquired while it is held, and never released while it is free."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final

from seatrial.checkers.base import Evidence, Verdict
from seatrial.checkers.linear.checker import Linearizability
from seatrial.checkers.linear.user_model import Model
from seatrial.history import Json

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
        model = Model(step=_step, initial=FREE if self.initial is None else HELD, name=self.name, ignores_values=True)
        verdict = model.check(replace(evidence, history=locking))
        if all(f not in self.operations for f, _ in evidence.history.first_of()):
            return verdict
        of_registers = Linearizability.check(self, evidence)
        worst = max(verdict, of_registers, key=lambda one: one.validity)
        return replace(worst, anomalies=(*verdict.anomalies, *of_registers.anomalies))


def _step(state: str, f: str, value: Json, answer: Json) -> str | None:
    if answer is False:  # The request was refused.
        return state
    before, after = (FREE, HELD) if f in ACQUIRING else (HELD, FREE)
    return after if state == before else None
