"""Runs a trial and produces a run directory and a verdict."""

from seatrial.harness.trial.settings.model import BadTrial, Trial, parse_duration

__all__ = ["BadTrial", "Trial", "parse_duration"]
