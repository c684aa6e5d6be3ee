"""Knossos' multi-register: linearizable transactions of reads and writes, in which values may repeat."""

from __future__ import annotations

from collections.abc import Hashable
from dataclasses import dataclass
from typing import Any

from seatrial.checkers.base import Evidence, Validity, Verdict
from seatrial.checkers.linear.user_model import linearizable
from seatrial.checkers.txn.ops import READ, TRANSACTION, MalformedTransaction, identity, transactions, value_of
from seatrial.history import Json


@dataclass(frozen=True, slots=True)
class MultiRegister:
    """The multi-register checker. `initial` is the initial value of all registers, or a mapping with one for each."""

    initial: Json = None
    name = "multi-register"

    def check(self, evidence: Evidence) -> Verdict:
        history = evidence.history.select(lambda op: op.f == TRANSACTION)
        try:
            transactions(history, (READ, "w"))
        except MalformedTransaction as error:
            return Verdict(checker=self.name, validity=Validity.UNKNOWN, reason=str(error))
        return linearizable(self._step, frozenset(), name=self.name).check(Evidence(history=history))

    def _step(self, state: Any, f: str, value: Json, answer: Json) -> Hashable:
        registers = dict(state)
        for part in (value or ()) if answer is ... or answer is None else answer:
            key = identity(part[1])
            if part[0] != READ:
                registers[key] = identity(value_of(part))
            elif answer is not ...:
                initial = self.initial.get(str(key)) if isinstance(self.initial, dict) else self.initial
                if registers.get(key, identity(initial)) != identity(value_of(part)):
                    return None
        following = frozenset(registers.items())
        # A transaction with an unknown outcome and no effect need not be tried.
        return None if answer is ... and following == state else following
