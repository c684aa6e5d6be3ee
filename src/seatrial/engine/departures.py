"""Accounts in a verdict for the calls that the engine did not carry out."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from seatrial.checkers.base import Validity, Verdict, merge

ENGINE = "engine"


@dataclass(frozen=True, slots=True)
class Departures:
    """System calls, with their options or flags, as `native/departures.c` names them.

    Attributes:
        refused: Those that Linux would have carried out.
        absent: Those that also fail on some Linux hosts, so that a program must manage without them.
    """

    refused: list[str] = field(default_factory=list)
    absent: list[str] = field(default_factory=list)

    def describe(self) -> str:
        parts = []
        if self.refused:
            parts.append(f"the engine did not carry out {', '.join(self.refused)}, unlike --env local")
        if self.absent:
            parts.append(f"like some Linux hosts, the engine lacks {', '.join(self.absent)}")
        return "; ".join(parts)

    @property
    def with_fallback(self) -> list[str]:
        """The calls that the program would probably use on a real host, and had to do without."""
        return [*self.refused, *(call for call in self.absent if "io_uring" in call)]

    def review(self, verdicts: Sequence[Verdict]) -> list[Verdict]:
        """Add the departures to the verdicts of a run that is not VALID. After a refusal, none stays INVALID."""
        if merge(verdicts) is Validity.VALID or not self.describe():
            return list(verdicts)
        if not self.refused:
            return [*verdicts, Verdict(checker=ENGINE, validity=Validity.VALID, reason=self.describe())]
        return [*map(excuse, verdicts), Verdict(checker=ENGINE, validity=Validity.UNKNOWN, reason=self.describe())]


def excuse(verdict: Verdict) -> Verdict:
    """Turn INVALID into UNKNOWN, because the engine has refused a call."""
    if verdict.validity is not Validity.INVALID:
        return verdict
    kinds = ", ".join(sorted({anomaly.name for anomaly in verdict.anomalies}))
    reason = f"the check failed ({kinds}), but the engine may be the cause"
    return replace(verdict, validity=Validity.UNKNOWN, anomalies=(), reason=reason)
