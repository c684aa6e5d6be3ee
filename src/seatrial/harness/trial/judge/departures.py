"""Accounts in a verdict for the calls that the engine did not carry out."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from seatrial.checkers.base import Validity, Verdict, merge
from seatrial.engine.departures import Departures

ENGINE = "engine"


def review(departures: Departures, verdicts: Sequence[Verdict]) -> list[Verdict]:
    """Add the departures to the verdicts of a run that is not VALID. After a refusal, none stays INVALID."""
    if merge(verdicts) is Validity.VALID or not departures.describe():
        return list(verdicts)
    if not departures.refused:
        return [*verdicts, Verdict(checker=ENGINE, validity=Validity.VALID, reason=departures.describe())]
    return [*map(excuse, verdicts), Verdict(checker=ENGINE, validity=Validity.UNKNOWN, reason=departures.describe())]


def excuse(verdict: Verdict) -> Verdict:
    """Turn INVALID into UNKNOWN, because the engine has refused a call."""
    if verdict.validity is not Validity.INVALID:
        return verdict
    kinds = ", ".join(sorted({anomaly.name for anomaly in verdict.anomalies}))
    reason = f"the check failed ({kinds}), but the engine may be the cause"
    return replace(verdict, validity=Validity.UNKNOWN, anomalies=(), reason=reason)
