"""Recognizes a stored failure in the runs of a later build, in which its line may have moved."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

from seatrial.stress import go_output
from seatrial.stress.failures import Failure, place_of, wording_of
from seatrial.stress.reading import Reading
from seatrial.stress.result import Finding, Place, Symptom
from seatrial.stress.sources import lines_with
from seatrial.stress.storing import Recipe

LEADING_PLACE: Final = re.compile(r"(\S+):(\d+): ")


class Watch:
    """The lookout for one stored failure. `directory` is that of today's test.

    Attributes:
        name: The test or subtest that must run.
        passes: The number of schedules so far in which it has run and passed.
        has_recurred: Whether the failure has occurred in a schedule, even if it was not found to count.
    """

    def __init__(self, finding: Finding, recipe: Recipe, directory: str) -> None:
        self._finding = finding
        self._recipe = recipe
        self._place = finding.place if finding.place.line else _place_in(finding.message)
        self._todays_lines = lines_with(finding.source, self._place, directory)
        self._is_named = recipe.is_one_test or finding.test != recipe.case
        self.name = finding.subtest or _subtest_in(finding, directory) or finding.test
        self.passes = 0
        self.has_recurred = False

    def matches(self, failure: Failure) -> bool:
        is_of_test = failure.test == self._finding.test or not self._is_named
        return is_of_test and self._is_at_place(failure.symptom, failure.location, failure.message)

    def matches_finding(self, finding: Finding) -> bool:
        return self.matches(
            Failure(test=finding.test, symptom=finding.symptom, location=finding.place, message=finding.message)
        )

    def _is_at_place(self, symptom: Symptom, location: Place, message: str) -> bool:
        """If the two failures cannot be told apart, they are the same."""
        before = self._finding
        if not self._place.line and before.symptom is Symptom.FAILURE:
            return place_of(symptom, location, message) == wording_of(before.message)
        if not self._place.line:
            return symptom is before.symptom or (symptom.is_hang and before.symptom.is_hang)
        if before.source and not self._todays_lines:  # The line itself was edited.
            return True
        if Path(location.file).name != Path(self._place.file).name:
            return False
        is_worded_alike = wording_of(message) == wording_of(before.message)
        if not before.source:
            return is_worded_alike or location.line == self._place.line
        # A line such as `t.Fatal(err)` may occur many times.
        return location.line == self._todays_lines[0] or (location.line in self._todays_lines and is_worded_alike)

    def count(self, reading: Reading) -> bool:
        """Take note of a drawn schedule, and return whether the test has run and passed in it."""
        self.has_recurred |= any(map(self.matches, reading.failures))
        has_passed = self.has_passed(reading)
        self.passes += has_passed
        return has_passed

    def has_passed(self, reading: Reading) -> bool:
        failed_tests = {failure.test for failure in reading.failures}
        if failed_tests & {self._finding.test, ""} or (failed_tests and not self._is_named):
            return False
        if self._is_named and reading.passed is not None:
            return self.name in reading.passed
        # The output names no test that has passed, so only the counts can show that one was left out.
        has_fewer_tests = reading.ran is not None and reading.ran < self._recipe.tests
        has_more_skipped = self._recipe.skipped is not None and reading.skipped > self._recipe.skipped
        return not has_fewer_tests and not has_more_skipped


def _place_in(message: str) -> Place:
    """A finding of release 0.9.0 has its place only in its message."""
    match = LEADING_PLACE.match(message)
    return Place(match[1], int(match[2])) if match else Place()


def _subtest_in(finding: Finding, directory: str) -> str:
    """A finding of release 0.9.0 has its subtest only in its output."""
    failures = go_output.failed_tests(finding.output, directory)
    return next((failure.subtest for failure in failures if failure.test == finding.test), "")
