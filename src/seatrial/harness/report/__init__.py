"""Presents a run directory as an HTML page and as console output."""

from seatrial.harness.report.html import render
from seatrial.harness.report.summary import MalformedVerdict, RunSummary, load_summary

__all__ = ["MalformedVerdict", "RunSummary", "load_summary", "render"]
