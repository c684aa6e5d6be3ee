"""The headline of a search agrees with the command's exit status."""

from seatrial.simtest.search.campaign import Report
from seatrial.simtest.search.console import describe_report

REPORT = Report(level="full", first_seed=0, seeds=1_000_000, done=4)


def test_an_interrupted_search_is_unknown():
    assert describe_report(REPORT, interrupted=True).startswith("? UNKNOWN  stopped after 4 of 1,000,000 seeds")


def test_a_search_that_used_up_its_budget_is_valid():
    assert describe_report(REPORT).startswith("✓ VALID  4 of 1,000,000 seeds")


def test_missed_coverage_marks_are_invalid():
    assert describe_report(REPORT, marks_missed=2).startswith("✗ INVALID")
