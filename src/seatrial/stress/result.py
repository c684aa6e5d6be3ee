"""The result of `seatrial stress`, from which its text, its JSON and its JUnit file are all made.

Invariant: it holds the value of no environment variable, except where a test has printed one.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Final, Literal

import msgspec

from seatrial.inputs.shards import Shard

FORMAT: Final = 2

Validity = Literal["VALID", "INVALID", "UNKNOWN"]


class Symptom(StrEnum):
    FAILURE = "failure"  # The test has reported it, or has exited with an error.
    CRASH = "crash"
    DEADLOCK = "deadlock"
    TIMEOUT = "timeout"
    RACE = "race"  # A race detector has reported it.
    SANITIZER = "sanitizer"

    @property
    def is_hang(self) -> bool:
        return self in (Symptom.DEADLOCK, Symptom.TIMEOUT)


class Need(StrEnum):
    """The condition under which a failure occurs."""

    NOTHING = "nothing"  # It occurs in every schedule, and natively too.
    ORDER = "order"  # It occurs in some schedules without a hold.
    HOLDS = "holds"
    DELAY = "delay"  # Time must pass during a hold.


class Phase(StrEnum):
    """A kind of schedule, named after what it varies."""

    ORDER = "order"
    DELAYS = "delays"
    TOGETHER = "together"  # The tests of each program run in one process.


class State(StrEnum):
    """The worst is first."""

    FAILED = "failed"
    UNKNOWN = "unknown"
    ACCEPTED = "accepted"  # It has failed only as an accepted entry of `--findings` describes.
    PASSED = "passed"
    SKIPPED = "skipped"


class Place(msgspec.Struct, frozen=True, order=True):
    """A place in a program. Any part may be missing."""

    file: str = ""
    line: int = 0
    function: str = ""

    def describe(self) -> str:
        return f"{self.file.rpartition('/')[2]}:{self.line}" if self.file and self.line else self.function


class Rate(msgspec.Struct, frozen=True):
    failed: int = 0
    schedules: int = 0


class StuckThreads(msgspec.Struct, frozen=True, kw_only=True):
    """Threads or goroutines with the same stack. The innermost frame is first."""

    count: int = 1
    waits_for: str = ""
    frames: tuple[Place, ...]


class ShownHold(msgspec.Struct, frozen=True, kw_only=True):
    """A place at which a thread waits while the others go on.

    Attributes:
        call: The system call before or after which it waits, if any.
        source: The text of the line, by which `verify` finds it again after an edit.
        delay_ms: The time that must pass meanwhile, or 0 if only the order matters.
        callers: The calls that have led to the place, the innermost first, up to the test's own line.
        is_late_delivery: Whether messages on loopback arrive late, in place of a thread that waits.
    """

    place: Place
    call: str = ""
    is_after_call: bool = False
    source: str = ""
    delay_ms: float = 0
    callers: tuple[Place, ...] = ()
    is_late_delivery: bool = False


class Finding(msgspec.Struct, frozen=True, kw_only=True):
    """A failure of one test at one place, with the simplest schedule that was found for it.

    Attributes:
        failed: The number of the drawn `schedules` in which it failed. Shrinking and controls do not count.
        test_file: It is "", because `test` includes the file. Only a stored failure of an earlier release has one.
        place: The line that has reported the failure, `source` its text, and `path` the whole path of its file.
        is_after_test: Whether the test itself has passed, and its program has failed afterwards.
        with_neighbours: Whether it has occurred in a whole program whose tests otherwise ran alone.
        doubt: Why Seatrial itself may have caused it, or "" if it counts.
        is_shrunk: Whether each of the holds is known to be necessary.
        with_holds: The failures under other seeds with these holds. `without_holds` has those of the same seeds.
        output: The end of the output of that schedule.
        directory: The stored failure, which `run`, `debug` and `verify` take. It is "" if it could not be stored.
    """

    number: int
    test: str
    group: str
    symptom: Symptom
    message: str
    failed: int
    schedules: int
    needs: Need
    holds: tuple[ShownHold, ...] = ()
    is_shrunk: bool = True
    with_holds: Rate = Rate()
    without_holds: Rate = Rate()
    stuck: tuple[StuckThreads, ...] = ()
    notes: tuple[str, ...] = ()
    output: str = ""
    directory: str = ""
    subtest: str = ""
    place: Place = Place()
    source: str = ""
    is_after_test: bool = False
    with_neighbours: bool = False
    test_file: str = ""
    doubt: str = ""
    path: str = ""

    @property
    def delay_ms(self) -> float:
        """The sum of the delays that the failure needs."""
        return sum(hold.delay_ms for hold in self.holds)


class CaseResult(msgspec.Struct, frozen=True, kw_only=True):
    """One test, or one command that was run whole.

    Attributes:
        tests: The number of tests that ran in each schedule. It is 1 if a command does not report it.
        reason: Why the state is UNKNOWN.
        findings: The numbers of its findings, and `doubted` those of its doubted failures.
        subtests: The number of its subtests that also ran alone, and `subtest_schedules` the sum of their schedules.
        last_line: The last line that a passing command has printed, if it was run whole.
        held: The number of its `schedules` in which a hold took place.
        needs_neighbours: Whether it can run only with them. Its `schedules` are then those of its program.
        skips_alone: Whether it needs them because it otherwise skips itself, and not because it fails.
        is_costly: Whether its first schedule was put off until the cheap tests had had theirs.
        accepted: The reason for which a failure was accepted, by the name of its test.
        always_fails: Whether nothing has passed in it, although its failures are accepted.
        reported_tests: If it has several tests and their runner reports them, the state of each in one schedule.
    """

    name: str
    group: str
    state: State
    schedules: int = 0
    tests: int = 1
    skipped: int = 0
    wall_s: float = 0
    virtual_s: float = 0
    reason: str = ""
    findings: tuple[int, ...] = ()
    last_line: str = ""
    is_concurrent: bool = False
    held: int = 0
    needs_neighbours: bool = False
    skips_alone: bool = False
    is_costly: bool = False
    doubted: tuple[int, ...] = ()
    subtests: int = 0
    subtest_schedules: int = 0
    reported_tests: dict[str, State] = {}
    accepted: dict[str, str] = {}
    always_fails: bool = False

    @property
    def has_passed(self) -> bool:
        return self.state in (State.PASSED, State.ACCEPTED) and not self.always_fails


class ProgramResult(msgspec.Struct, frozen=True, kw_only=True):
    """The schedules in which the tests of a program ran together, besides those of each test alone."""

    name: str
    group: str
    schedules: int = 0


class EntryResult(msgspec.Struct, frozen=True, kw_only=True):
    """An entry of `--findings`. It has no `schedules` if the command has not run its test."""

    title: str
    accepted: str = ""
    failed: int = 0
    schedules: int = 0


class Part(msgspec.Struct, frozen=True, kw_only=True, order=True):
    """One run of a shard.

    Attributes:
        tests: A digest of the names of the tests of all shards.
        problem: Why it has ended early, or "".
        id: What tells it from another run of the same shard.
    """

    shard: Shard
    seed: int
    tests: str = ""
    problem: str = ""
    id: str


class StressResult(msgspec.Struct, frozen=True, kw_only=True):
    """The object that `--json` prints.

    Attributes:
        reason: Why the verdict is UNKNOWN, or why the command ended early.
        build_output: The output of a build or of a listing of tests that has failed.
        left_out: The number of the things that were not run, by a noun such as "doctest".
        wall_s: The time after the build.
        doubted: The failures that Seatrial itself may have caused, each of which makes its test UNKNOWN.
        omitted_phases: The phases that could have tested something, but did not run.
        notes: What has happened besides, and does not change the verdict.
        least_schedules: The least number of schedules of a test that is or may be concurrent, and has not failed.
        sufficient_time_limit_s: An estimate of the time for eight schedules of each test, or 0 if that least is eight.
        findings_file: The file with the entries of `--findings`, and one for each new finding.
        parts: The shards that it covers, or none if the tests were not divided.
    """

    format: int = FORMAT
    validity: Validity
    reason: str = ""
    ended_early: bool = False
    command: tuple[str, ...]
    seed: int
    slow: bool = False
    findings: tuple[Finding, ...] = ()
    cases: tuple[CaseResult, ...] = ()
    left_out: dict[str, int] = {}
    coverage: tuple[str, ...] = ()
    build_output: str = ""
    wall_s: float = 0
    cpu_s: float = 0
    directory: str = ""
    max_delay_ms: float = 0
    doubted: tuple[Finding, ...] = ()
    programs: tuple[ProgramResult, ...] = ()
    omitted_phases: tuple[Phase, ...] = ()
    notes: tuple[str, ...] = ()
    least_schedules: int | None = None
    sufficient_time_limit_s: float = 0
    entries: tuple[EntryResult, ...] = ()
    findings_file: str = ""
    parts: tuple[Part, ...] = ()

    @property
    def schedules(self) -> int:
        alone = sum(case.schedules for case in self.cases if not case.needs_neighbours)
        subtests = sum(case.subtest_schedules for case in self.cases)
        return alone + subtests + sum(program.schedules for program in self.programs)

    @property
    def failing_tests(self) -> int:
        return len({(finding.group, finding.test) for finding in self.findings})

    @property
    def is_one_shard(self) -> bool:
        return len(self.parts) == 1 and self.parts[0].shard.count > 1

    def cases_in(self, state: State) -> list[CaseResult]:
        return [case for case in self.cases if case.state is state]

    def title_of(self, name: str, group: str) -> str:
        """Return a test's name, with its group if the command has several."""
        return f"{name} ({group})" if name != group and any(case.group != group for case in self.cases) else name
