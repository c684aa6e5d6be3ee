"""Recognizes a stored failure in the runs of a later build, in which its line may have moved."""

from __future__ import annotations

from pathlib import Path

from seatrial.stress.failures import Failure, wording_of
from seatrial.stress.reading import Reading
from seatrial.stress.result import Finding, Symptom
from seatrial.stress.sources import lines_with
from seatrial.stress.storing import Recipe


class Watch:
    """The lookout for one stored failure. `directory` is that of today's test.

    Attributes:
        name: The test or subtest that must run.
        passes: The number of schedules so far in which it has run and passed.
        has_recurred: Whether the failure has occurred in a schedule, even if it was not found to count.
        was_seen_by_name: Whether the output has named the test as one that has passed, or names no test at all.
    """

    def __init__(self, finding: Finding, recipe: Recipe, directory: str) -> None:
        self._finding = finding
        self._recipe = recipe
        self._stored = failure_of(finding)
        self._todays_lines = lines_with(finding.source, self._stored.location, directory)
        self._is_named = recipe.is_one_test or finding.test != recipe.case
        self._subtest = _subtest_that_must_run(self._stored, recipe)
        self.name = self._subtest or finding.test
        self.passes = 0
        self.has_recurred = False
        self.was_seen_by_name = not self._is_named

    def matches(self, failure: Failure) -> bool:
        return self._may_be_of_test(failure) and self._is_at_place(failure)

    def _may_be_of_test(self, failure: Failure) -> bool:
        return not self._is_named or failure.test == self._finding.test

    def matches_finding(self, finding: Finding) -> bool:
        return self.matches(failure_of(finding))

    def _is_at_place(self, failure: Failure) -> bool:
        """Compare the places of the two identities, allowing for lines that have moved. In doubt, they are the same."""
        stored = self._stored
        if stored.location.line:
            return self._is_at_moved_line(failure)
        if stored.symptom.is_hang:
            return failure.symptom.is_hang
        if stored.symptom is Symptom.CRASH:
            return failure.symptom is Symptom.CRASH
        return failure.identity.place == stored.identity.place

    def _is_at_moved_line(self, failure: Failure) -> bool:
        stored, location = self._stored, failure.location
        is_worded_alike = wording_of(failure.message) == wording_of(stored.message)
        if not self._finding.source:  # The text of the line is not known.
            return is_worded_alike or failure.identity.place == stored.identity.place
        if not self._todays_lines:  # The line itself was edited.
            return True
        if Path(location.file).name != Path(stored.location.file).name:
            return False
        # A line such as `t.Fatal(err)` may occur many times.
        likeliest_line, *other_lines = self._todays_lines
        if location.line in other_lines:
            return is_worded_alike
        return location.line == likeliest_line

    def count(self, reading: Reading) -> bool:
        """Take note of a drawn schedule, and return whether the test has run and passed in it."""
        self.has_recurred |= any(map(self.matches, reading.failures))
        has_passed = self._has_passed(reading)
        self.passes += has_passed
        return has_passed

    def _has_passed(self, reading: Reading) -> bool:
        if self._may_have_failed(reading):
            return False
        if reading.skipped_names.intersection(self._recipe.started):
            return False
        if self._is_named and self._names_tests(reading):
            self.was_seen_by_name = True
            return reading.passes.count(self.name) >= max(1, self._recipe.namesakes)
        if self._recipe.is_one_test:  # Its exit status stands for its name, but not for the tests inside it.
            self.was_seen_by_name = not self._subtest
            return self._finding.test in (reading.passed or ()) and not self._counts_fewer_tests(reading)
        return not self._counts_fewer_tests(reading)

    def _names_tests(self, reading: Reading) -> bool:
        """Return whether the output would name the stored test if that had passed."""
        if not self._recipe.is_one_test:
            return reading.passed is not None
        is_of_go = self._subtest.startswith(f"{self._finding.test}/")
        return is_of_go or bool(self._subtest and set(reading.passes) - {self._finding.test})

    def _may_have_failed(self, reading: Reading) -> bool:
        if any(not failure.test for failure in reading.failures):  # A failure without a name may be that of this test.
            return True
        if self._subtest and reading.passes:  # Another subtest may have failed its test, so only its own name decides.
            return False
        return any(map(self._may_be_of_test, reading.failures))

    def _counts_fewer_tests(self, reading: Reading) -> bool:
        """If the output names no test that has passed, only the counts can show that one was left out."""
        if reading.ran is not None and reading.ran < self._recipe.tests:
            return True
        unjudged = reading.skipped + reading.expected_failures
        return self._recipe.skipped is not None and unjudged > self._recipe.skipped


def _subtest_that_must_run(stored: Failure, recipe: Recipe) -> str:
    """The subtest that had started last before a hang may be one that always skips itself."""
    skips_itself = bool(recipe.started) and stored.subtest not in recipe.started
    return "" if skips_itself else stored.subtest


def failure_of(finding: Finding) -> Failure:
    return Failure(
        test=finding.test,
        subtest=finding.subtest,
        symptom=finding.symptom,
        location=finding.place,
        message=finding.message,
    )
