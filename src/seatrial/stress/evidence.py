"""The results of a command's runs, as plain values. `judging` reads nothing else."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from seatrial.stress.failures import Identity
from seatrial.stress.result import Symptom

CONTROL_SCHEDULES: Final = 10  # A test always fails if it has failed in this many schedules without holds.
WHOLE_TEST_SCHEDULES: Final = 12  # A subtest fails only alone if its test has passed this many with the same holds.
HOLD_ATTEMPTS: Final = 16  # A concurrent test cannot be held if no hold has taken place in this many schedules.


class Seen(Enum):
    """The outcome of a control for one failure."""

    FAILED_ALIKE = auto()
    FAILED_OTHERWISE = auto()
    PASSED = auto()
    NOT_RUN = auto()


class Obstacle(Enum):
    """Why a control has shown nothing."""

    NO_TIME = auto()  # The command ended first, or did not need the control.
    ENGINE_LIMIT = auto()
    DID_NOT_END = auto()
    NOT_REACHED = auto()  # The program ended without running the test.


@dataclass(frozen=True, slots=True)
class ControlResult:
    """The result of a control.

    Attributes:
        limit: The engine's own words for `Obstacle.ENGINE_LIMIT`.
        stopped_after_s: The real time after which a native run was stopped, or 0 if it has ended by itself.
    """

    seen: Seen
    obstacle: Obstacle | None = None
    limit: str = ""
    stopped_after_s: float = 0

    @property
    def has_failed(self) -> bool:
        return self.seen in (Seen.FAILED_ALIKE, Seen.FAILED_OTHERWISE)


NOT_YET_RUN: Final = ControlResult(Seen.NOT_RUN, Obstacle.NO_TIME)


@dataclass(frozen=True, slots=True, kw_only=True)
class FailureEvidence:
    """A failure in its simplest known schedule, with the results of its controls.

    Attributes:
        refused: The calls that the engine has refused in this run, and in no run that has passed.
        contacts: The services outside its network that it has tried to reach.
        denials: The file operations that only the sandbox has prevented.
        lacking: The calls and features that the engine has not provided to it.
        with_neighbours: The result of the native run of its whole program, or None if the case is the whole program.
        in_whole_test: If it has occurred in a subtest that ran alone, what the whole test has shown with its holds.
    """

    identity: Identity
    symptom: Symptom = Symptom.FAILURE
    needs_delay: bool = False
    refused: tuple[str, ...] = ()
    contacts: tuple[str, ...] = ()
    denials: tuple[str, ...] = ()
    lacking: tuple[str, ...] = ()
    without_holds: ControlResult = NOT_YET_RUN
    without_engine: ControlResult = NOT_YET_RUN
    with_neighbours: ControlResult | None = None
    in_whole_test: Seen | None = None


class Cause(Enum):
    """Why a failure does not count, or why a test has no verdict."""

    # The causes that concern one failure
    REFUSED_CALL = auto()
    OUTSIDE_SERVICE = auto()
    DENIED_BY_SANDBOX = auto()
    ENGINE_NOT_RULED_OUT = auto()
    NATIVE_RUN_DID_NOT_END = auto()
    NATIVE_RUN_MET_LIMIT = auto()
    NATIVE_RUN_DID_NOT_REACH_IT = auto()
    FAILS_ONLY_UNDER_ENGINE = auto()
    WHOLE_TEST_NOT_TRIED = auto()
    NEIGHBOURS_NOT_TRIED = auto()
    NEIGHBOURS_DID_NOT_END = auto()
    NEIGHBOURS_DID_NOT_REACH_IT = auto()
    # The causes that concern a whole case
    CANNOT_START = auto()
    WRAPPED_BY_NEXTEST = auto()
    USAGE_ERROR = auto()
    CACHED_RESULT = auto()
    ENGINE_LIMIT = auto()
    MAY_HANG = auto()
    DEADLINE = auto()
    OUTPUT_TOO_LONG = auto()
    LINES_NOT_HELD = auto()
    CANNOT_BE_HELD = auto()
    NO_HOLD = auto()
    NO_SCHEDULE = auto()
    NO_SCHEDULE_WITH_NEIGHBOURS = auto()


@dataclass(frozen=True, slots=True)
class Doubt:
    """A cause, with the calls, services, durations or words of a program that it concerns."""

    cause: Cause
    subjects: tuple[str, ...] = ()
    times_s: tuple[float, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class CaseEvidence:
    """The schedules of one test, or of one program that ran whole.

    Attributes:
        lacks_holds: Whether it is concurrent, and no hold has taken place in its schedules.
        ran_no_test: Whether it has reported that it skipped its tests, or that it has none.
        runs_with_neighbours: Whether it skips itself alone, but has run in a schedule of its whole program.
        always_fails: Whether it has an accepted failure, and nothing has passed in its schedules.
        obstacles: What has kept the case from being tested, apart from the time limit.
    """

    name: str
    schedules: int = 0
    lacks_holds: bool = False
    ran_no_test: bool = False
    runs_with_neighbours: bool = False
    has_accepted_failure: bool = False
    always_fails: bool = False
    obstacles: tuple[Doubt, ...] = ()
    failures: tuple[FailureEvidence, ...] = ()


@dataclass(frozen=True, slots=True)
class ProgramEvidence:
    """The cases of one program. If they are its single tests, `whole` has the schedules in which they ran together."""

    cases: tuple[CaseEvidence, ...]
    whole: CaseEvidence | None = None
