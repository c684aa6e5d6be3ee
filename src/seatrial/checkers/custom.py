"""Adapts user-written functions and classes to the checker interface."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from seatrial.checkers.base import Anomaly, Checker, Evidence, Validity, Verdict
from seatrial.inputs import plugins


def as_checker(given: Any) -> Checker:
    """Return a checker for a function `(run) -> anomalies`, a checker, or a checker class."""
    if isinstance(given, type):
        given = given()
    if hasattr(given, "check"):
        checker: Checker = given
        return checker
    if not callable(given):
        raise plugins.BadExtension(
            f"{given!r} is not a checker: write a function that takes the run and yields anomalies"
        )
    return _Function(given)


class _Function:
    def __init__(self, function: Callable[[Evidence], Iterable[Anomaly]]) -> None:
        self._function = function
        self.name = getattr(function, "__name__", type(function).__name__).replace("_", "-")

    def check(self, evidence: Evidence) -> Verdict:
        found = tuple(self._function(evidence) or ())
        for anomaly in found:
            if not isinstance(anomaly, Anomaly):
                raise TypeError(f"{self.name} must yield anomalies, not {anomaly!r:.200}")
        return Verdict(checker=self.name, validity=Validity.INVALID if found else Validity.VALID, anomalies=found)
