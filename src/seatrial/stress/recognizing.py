"""Recognizes a stored failure in the runs of a later build, in which its line may have moved."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from seatrial.stress.failures import Failure, wording_of
from seatrial.stress.reading import Reading, read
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
        self._stored = _failure_of(finding) if recipe.skipped is not None else _read_again(finding, directory)
        self._todays_lines = lines_with(finding.source, self._stored.location, directory)
        self._is_named = recipe.is_one_test or finding.test != recipe.case
        # The subtest that had started last before a hang may be one that always skips itself.
        subtest = self._stored.subtest
        self.name = subtest if subtest and (subtest in recipe.started or not recipe.started) else finding.test
        self.passes = 0
        self.has_recurred = False
        self.was_seen_by_name = not self._is_named

    def matches(self, failure: Failure) -> bool:
        is_of_test = failure.test == self._finding.test or not self._is_named
        return is_of_test and self._is_at_place(failure)

    def matches_finding(self, finding: Finding) -> bool:
        return self.matches(_failure_of(finding))

    def _is_at_place(self, failure: Failure) -> bool:
        """Compare the places of the two identities, allowing for lines that have moved. In doubt, they are the same."""
        stored, location = self._stored, failure.location
        if not stored.location.line:
            if stored.symptom is Symptom.CRASH or stored.symptom.is_hang:
                return failure.symptom is stored.symptom or (failure.symptom.is_hang and stored.symptom.is_hang)
            return failure.identity.place == stored.identity.place
        is_worded_alike = wording_of(failure.message) == wording_of(stored.message)
        if not self._finding.source:
            return is_worded_alike or failure.identity.place == stored.identity.place
        if not self._todays_lines:  # The line itself was edited.
            return True
        if Path(location.file).name != Path(stored.location.file).name:
            return False
        # A line such as `t.Fatal(err)` may occur many times.
        return location.line == self._todays_lines[0] or (location.line in self._todays_lines and is_worded_alike)

    def count(self, reading: Reading) -> bool:
        """Take note of a drawn schedule, and return whether the test has run and passed in it."""
        self.has_recurred |= any(map(self.matches, reading.failures))
        has_passed = self._has_passed(reading)
        self.passes += has_passed
        return has_passed

    def _has_passed(self, reading: Reading) -> bool:
        failed_tests = {failure.test for failure in reading.failures}
        is_subtest = self.name != self._finding.test  # It passes even if another subtest fails.
        has_failed = "" in failed_tests or (self._finding.test in failed_tests and not (is_subtest and reading.passed))
        if has_failed or (failed_tests and not self._is_named):
            return False
        if reading.skipped_names.intersection(self._recipe.started):
            return False
        if self._is_named and reading.passed is not None:
            self.was_seen_by_name = True
            return self.name in reading.passed
        # The output names no test that has passed, so only the counts can show that one was left out.
        has_fewer_tests = reading.ran is not None and reading.ran < self._recipe.tests
        unjudged = reading.skipped + reading.expected_failures
        has_more_skipped = self._recipe.skipped is not None and unjudged > self._recipe.skipped
        return not has_fewer_tests and not has_more_skipped


def _failure_of(finding: Finding) -> Failure:
    return Failure(
        test=finding.test,
        subtest=finding.subtest,
        symptom=finding.symptom,
        location=finding.place,
        message=finding.message,
    )


def _read_again(finding: Finding, directory: str) -> Failure:
    """A finding of release 0.9.0 has its place and its subtest only in its output."""
    for failure in read(finding.output, 1, directory).failures:
        if failure.test in ("", finding.test) and (failure.symptom is finding.symptom or finding.symptom.is_hang):
            return replace(_failure_of(finding), subtest=failure.subtest) if finding.symptom.is_hang else failure
    return _failure_of(finding)
