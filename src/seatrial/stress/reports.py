"""Reads the events that the hooks of a test runner write into the output of a run.

An event is one line: the byte 0x1e, `seatrial `, and an `Event` as JSON. It may follow other text on its line. Because
the events are part of the output, a hang, a crash, a native run and a replay all have them.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

import msgspec

from seatrial.stress.failures import Failure
from seatrial.stress.result import Place, State
from seatrial.text.surrogates import decode_json

EVENT: Final = re.compile(r"\x1eseatrial (\{.*\})\r?\n")
# The lines that a run would not have without Seatrial. A JVM announces the variable that has the engine's agent.
ADDED: Final = re.compile(rf"{EVENT.pattern}|Picked up JAVA_TOOL_OPTIONS: -agentpath:/seatrial/jvm\.so\n")
ADDED_BYTES: Final = re.compile(ADDED.pattern.encode())


class Kind(StrEnum):
    BEGAN = "began"  # A runner has started. If no further event follows, it has run no test.
    REJECTED = "rejected"  # The runner has rejected its arguments.
    COVERS = "covers"  # The runner measures coverage.
    LISTED = "listed"
    STARTED = "started"
    PASSED = "passed"
    FAILED = "failed"
    SKIPPED = "skipped"
    EXPECTED = "expected"  # The test has run, but its failure would not count.
    ENDED = "ended"  # The test no longer runs. If it has no outcome, it is only a group of tests.


STATES: Final = {
    Kind.STARTED: State.UNKNOWN,
    Kind.PASSED: State.PASSED,
    Kind.FAILED: State.FAILED,
    Kind.SKIPPED: State.SKIPPED,
    Kind.EXPECTED: State.PASSED,
}


class Event(msgspec.Struct, frozen=True, kw_only=True):
    """One step of a runner.

    Attributes:
        test: The name of the test, which is that of its case if it runs alone. It is "" outside any test.
        subtest: The name of a part of that test, such as one of its parameters.
        file: With `line`, the place that has reported a failure.
    """

    event: Kind
    test: str = ""
    subtest: str = ""
    message: str = ""
    file: str = ""
    line: int = 0

    @property
    def full_name(self) -> str:
        return f"{self.test}/{self.subtest}" if self.subtest else self.test

    def as_failure(self) -> Failure:
        location = Place(self.file, self.line)
        subtest = self.full_name if self.subtest else ""
        message = ": ".join(filter(None, [subtest, location.describe(), self.message or "the test failed"]))
        return Failure(test=self.test, subtest=subtest, message=message, location=location)


@dataclass(slots=True)
class Report:
    """The sum of a run's events.

    Attributes:
        states: The state of each test. It is UNKNOWN if the test has started and has no outcome.
        passes: The tests and subtests that have passed, in order and with repetitions.
        running: The tests that have started and not ended, in that order.
    """

    states: dict[str, State] = field(default_factory=dict)
    failures: list[Failure] = field(default_factory=list)
    passes: list[str] = field(default_factory=list)
    running: list[str] = field(default_factory=list)
    expected_failures: int = 0
    usage_error: str = ""

    @property
    def skipped(self) -> int:
        return list(self.states.values()).count(State.SKIPPED)

    @property
    def ran(self) -> int:
        return len(self.states) - self.skipped

    def add(self, event: Event) -> None:
        if event.event is Kind.REJECTED:
            self.usage_error = event.message
        elif event.event is Kind.FAILED:
            self.failures.append(event.as_failure())
        elif event.event is Kind.PASSED and self.states.get(event.full_name) is not State.FAILED:
            self.passes.append(event.full_name)
        elif event.event is Kind.ENDED:
            self._end(event.test)
        if not event.test or event.event not in STATES:
            return
        if event.event is Kind.FAILED:
            self.states[event.test] = State.FAILED
        if not event.subtest:
            self._add_to_test(event)

    def _add_to_test(self, event: Event) -> None:
        """A test that has failed once stays failed, for example after the failure of a subtest."""
        if self.states.get(event.test) is not State.FAILED:
            self.states[event.test] = STATES[event.event]
        self.expected_failures += event.event is Kind.EXPECTED
        if event.event is Kind.STARTED:
            self.running.append(event.test)
        else:
            self._end(event.test)

    def _end(self, test: str) -> None:
        if test in self.running:
            self.running.remove(test)
        if self.states.get(test) is State.UNKNOWN:
            del self.states[test]


def events_in(output: str) -> list[Event]:
    """Return the events of an output. A line that other output has damaged is omitted."""
    events = []
    for text in EVENT.findall(output):
        with suppress(msgspec.DecodeError):
            events.append(decode_json(text, Event))
    return events


def report_of(events: Iterable[Event]) -> Report:
    report = Report()
    for event in events:
        report.add(event)
    return report


def without_events(output: bytes) -> bytes:
    """Return an output as the user would see it without Seatrial."""
    return ADDED_BYTES.sub(b"", output)
