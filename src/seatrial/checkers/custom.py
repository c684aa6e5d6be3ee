"""Adapts user-written functions and classes to the checker interface."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Any

from seatrial.checkers.base import Anomaly, Checker, Evidence, Validity, Verdict
from seatrial.history import ENCLOSING, HANDWRITTEN
from seatrial.inputs import plugins


def as_checker(given: Any) -> Checker:
    """Return a checker for a function `(run) -> anomalies`, a checker, or a checker class."""
    if isinstance(given, type):
        given = given()
    if hasattr(given, "check"):
        checker: Checker = given
        return checker if type(checker).__module__.startswith("seatrial.") else _Object(checker)
    if not callable(given):
        raise plugins.BadExtension(
            f"{given!r} is not a checker: write a function that takes the run and yields anomalies"
        )
    return _Function(given)


def is_users(checker: Checker) -> bool:
    return isinstance(checker, _Object | _Function)


def _as_requested(evidence: Evidence) -> Evidence:
    """Return the evidence with the faults of generated storms and rounds, but without the events that enclose them.

    A user's checker expects only the kinds of fault that the user asked for.
    """
    enclosing = [event for event in evidence.faults if event.fault in ENCLOSING]
    requested = {event.id for event in enclosing if (event.evidence or {}).get(HANDWRITTEN)}
    generated = {event.id for event in enclosing} - requested
    attempted = (event for event in evidence.faults if not event.out_of_time)
    return replace(evidence, faults=[event for event in attempted if event.id not in generated])


class _Object:
    def __init__(self, checker: Checker) -> None:
        self._checker = checker

    @property
    def name(self) -> str:
        return self._checker.name

    def check(self, evidence: Evidence) -> Verdict:
        return self._checker.check(_as_requested(evidence))


class _Function:
    def __init__(self, function: Callable[[Evidence], Iterable[Anomaly]]) -> None:
        self._function = function
        self.name = getattr(function, "__name__", type(function).__name__).replace("_", "-")

    def check(self, evidence: Evidence) -> Verdict:
        found = tuple(self._function(_as_requested(evidence)) or ())
        for anomaly in found:
            if not isinstance(anomaly, Anomaly):
                raise TypeError(f"{self.name} must yield anomalies, not {anomaly!r:.200}")
        return Verdict(checker=self.name, validity=Validity.INVALID if found else Validity.VALID, anomalies=found)
