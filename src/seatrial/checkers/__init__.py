"""Checkers, which take the records of a run and return a verdict with evidence."""

from seatrial.checkers.base import Anomaly, Checker, Evidence, Validity, Verdict, merge, run_checkers
from seatrial.checkers.registry import UnknownModel, by_model, models, names

__all__ = [
    "Anomaly",
    "Checker",
    "Evidence",
    "UnknownModel",
    "Validity",
    "Verdict",
    "by_model",
    "merge",
    "models",
    "names",
    "run_checkers",
]
