"""Records what the schedules of each case have shown.

Invariant: a case's schedules depend only on its seed and its `window`, and not on the order in which runs end.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final, NamedTuple, Protocol

from seatrial.engine.command import Outcome, omits_leak_check
from seatrial.engine.lines import Unheld
from seatrial.engine.schedules import Schedule
from seatrial.stress.delays import delayed_schedule
from seatrial.stress.evidence import CONTROL_SCHEDULES
from seatrial.stress.failures import Failure, Identity
from seatrial.stress.hangs import Durations
from seatrial.stress.lookout import Lookout
from seatrial.stress.reading import Reading, last_lines
from seatrial.stress.result import Phase, Rate, ShownHold, StuckThreads
from seatrial.stress.runs import Run, Runner
from seatrial.stress.suites.model import Case

# Each failure costs a follow-up, and a message with random words would make a new one in every schedule.
FAILURES_PER_TEST_MAX: Final = 4
AMPLE_SCHEDULES: Final = 8  # Cheap concurrent tests get this many before any further work, and these have no delays.
DELAY_PERIOD: Final = 3  # Delays in every schedule would lose the rarest races of order.
SUBTEST_CONTROL_SCHEDULES: Final = 2  # A subtest that fails so often alone fails in the schedules of its test too.


class Source(Protocol):
    """The chooser of a case's schedules, such as the engine's `Planner`."""

    @property
    def is_concurrent(self) -> bool: ...

    def next(self) -> Schedule: ...

    def next_delayed(self, longest_ns: int) -> Schedule | None: ...

    def learn(self, outcome: Outcome) -> None: ...


class Sighting(NamedTuple):
    """A failure, with a run in which it has occurred."""

    failure: Failure
    run: Run


class Passing(NamedTuple):
    schedule: Schedule
    reading: Reading


class Comparison(NamedTuple):
    """How often new seeds have failed alike with the holds of a failure, and without any."""

    with_holds: Rate = Rate()
    without_holds: Rate = Rate()


@dataclass(frozen=True, slots=True, kw_only=True)
class Kept:
    """The places of a failure, and the directory of its stored run. `notes` say what could not be done."""

    holds: tuple[ShownHold, ...]
    stuck: tuple[StuckThreads, ...]
    directory: Path | None = None
    notes: tuple[str, ...] = ()


@dataclass(slots=True, kw_only=True, eq=False)
class Suspect:
    """A failure that has not been judged yet. Its follow-up replaces `simplest`, `is_shrunk` and `comparison`.

    Attributes:
        first: The drawn schedule in which it has occurred first, and `phase` the phase of that schedule.
        in_whole_test: If its subtest ran alone, the readings of the schedules in which the whole test had its holds.
    """

    first: Sighting
    phase: Phase
    simplest: Sighting
    is_shrunk: bool = False
    comparison: Comparison = field(default_factory=Comparison)
    in_whole_test: tuple[Reading, ...] = ()
    kept: Kept | None = None

    @property
    def identity(self) -> Identity:
        return self.first.failure.identity


@dataclass(slots=True)
class Effort:
    """The drawn schedules of one case in one phase."""

    started: int = 0
    ended: int = 0
    failed: Counter[Identity] = field(default_factory=Counter)


@dataclass(frozen=True, slots=True, kw_only=True)
class Drawn:
    """A schedule of a case. `durations` are those that decide when it is a hang."""

    track: Track
    number: int
    phase: Phase
    schedule: Schedule
    durations: Durations


class Track:
    """The record of one case.

    Attributes:
        main_phase: The phase of its first schedules.
        test: The record of the test, if the case is one of its subtests, and otherwise this record.
        subtests: The records of a test's subtests at any depth.
        all_suspects: The failures of a test and of those subtests, in the order of their occurrence.
        limit: The limit of the engine that a schedule of the main phase has met. `later_limit` is that of any other.
        unheld: The readings of the first schedules without holds, and of each later one with other failures.
        harmless: The refused calls of the runs that have passed.
        passing: The first run that has passed.
        natives: The runs without the engine, which all of the case's failures share.
        sample: The first run, if it was asked to be kept.
        durations: Those of all runs so far. A drawn schedule gets only those that its source has learned.
        cut_s: The longest virtual time of a schedule that did not end. `cut_wall_s` is the longest real time.
    """

    def __init__(
        self,
        case: Case,
        runner: Runner,
        source: Source,
        *,
        main_phase: Phase,
        window: int,
        max_delay_ns: int = 0,
        keeps_sample: bool = False,
        test: Track | None = None,
        lookout: Lookout | None = None,
    ) -> None:
        self.case = case
        self.runner = runner
        self.source = source
        self.lookout = lookout or Lookout(case)
        self.main_phase = main_phase
        self.test: Track = test or self
        self.subtests: list[Track] = []
        self.all_suspects: tuple[tuple[Track, Suspect], ...] = ()
        self._window = window
        self._max_delay_ns = max_delay_ns
        self._keeps_sample = keeps_sample
        self._unlearned: dict[int, Run] = {}
        self._learned = 0
        self._learned_durations = self.durations = Durations()
        self.efforts = {phase: Effort() for phase in Phase}
        self.started = self.schedules = self.held = 0
        self.wall_s = self.virtual_s = self.cut_s = self.cut_wall_s = 0.0
        self.first = Reading(ran=0, skipped=case.skipped_by_set_up) if case.skipped_by_set_up else Reading()
        self.is_costly = self.has_exceeded_deadline = self.omits_leak_check = self.has_unread_output = False
        self.has_unnoticed_death = False
        self.last_line = self.without_template = self.limit = self.later_limit = ""
        self.suspects: tuple[Suspect, ...] = ()
        self.unheld: list[Reading] = []
        self.harmless: set[str] = set()
        self.without_lines: set[Unheld] = set()
        self.passing: Passing | None = None
        self.natives: tuple[Run, ...] = ()
        self.sample: Run | None = None

    @property
    def _needed(self) -> int:
        """The number of outcomes on which the next schedule is based."""
        return min(self.started, max(1, self.started + 1 - self._window))

    @property
    def native(self) -> Run | None:
        """The first run without the engine."""
        return self.natives[0] if self.natives else None

    @property
    def is_ready(self) -> bool:
        return all(number in self._unlearned for number in range(self._learned, self._needed))

    @property
    def tests(self) -> int:
        """The number of tests that run in a schedule. A program that does not count them is one test."""
        return 1 if self.case.is_one_test else self.first.ran or 1

    @property
    def ran_no_test(self) -> bool:
        """Whether the case has skipped itself. A subtest may also have another name in each run."""
        is_missing = self.is_subtest and self.schedules > 0 and self.case.subtest not in self.first.passes
        has_failed = bool(self.suspects or self.lookout.accepted)
        return (self.first.ran == 0 or is_missing) and not has_failed

    @property
    def cannot_be_tested(self) -> bool:
        is_rejected = self.first.usage_error or self.first.cached_result or self.ran_no_test
        return bool(self.case.obstacle or self.limit or self.has_exceeded_deadline or is_rejected)

    @property
    def is_subtest(self) -> bool:
        return self.test is not self

    @property
    def may_be_concurrent(self) -> bool:
        return self.source.is_concurrent or not self.schedules

    @property
    def lacks_holds(self) -> bool:
        return self.source.is_concurrent and not self.held

    @property
    def control_schedules(self) -> int:
        """The number of the schedules without holds after which a failure counts as constant."""
        return SUBTEST_CONTROL_SCHEDULES if self.is_subtest else CONTROL_SCHEDULES

    @property
    def schedule_s(self) -> float:
        """The mean real time of a schedule."""
        return self.wall_s / max(1, self.schedules)

    def begin(self) -> Drawn:
        """Draw the next schedule. The track must be ready."""
        self._learn(self._needed)
        turn = self.efforts[Phase.DELAYS].started
        if self._is_delay_due and (delayed := delayed_schedule(self.source.next_delayed, turn, self._max_delay_ns)):
            return self._begun(Phase.DELAYS, delayed)
        return self._begun(self.main_phase, self.source.next())

    @property
    def _is_delay_due(self) -> bool:
        if not self._max_delay_ns or not self.started or self.later_limit:
            return False
        is_its_turn = self.started >= AMPLE_SCHEDULES and (self.started - AMPLE_SCHEDULES) % DELAY_PERIOD == 0
        return is_its_turn or self.main_phase is Phase.DELAYS

    def _begun(self, phase: Phase, schedule: Schedule) -> Drawn:
        self.started += 1
        self.efforts[phase].started += 1
        number = self.started - 1
        return Drawn(track=self, number=number, phase=phase, schedule=schedule, durations=self._learned_durations)

    def _learn(self, count: int) -> None:
        while self._learned < count:
            run = self._unlearned.pop(self._learned)
            self.source.learn(run.outcome)
            self._learned_durations = self._learned_durations.after(run)
            self._learned += 1

    def add(self, drawn: Drawn, run: Run) -> list[Suspect]:
        """Count a drawn schedule, and return the failures that are new."""
        effort = self.efforts[drawn.phase]
        self._unlearned[drawn.number] = run
        self.wall_s += run.wall_s
        if drawn.number == 0:
            self._add_first(run)
        if run.met_limit:
            self.note_limit(drawn.phase, run)
        if (run.met_limit and not run.reading.failures) or self.first.usage_error:
            return []
        self.schedules += 1
        effort.ended += 1
        self.held += bool(run.schedule.holds)
        self.without_lines.update(run.outcome.execution.unheld)
        self.virtual_s += run.virtual_s
        self.has_unread_output |= run.reading.is_incomplete
        self.has_unnoticed_death |= run.reading.has_unnoticed_death
        self.observe(run)
        if not run.reading.failures and not self.last_line and not self.case.group:
            self.last_line = "".join(last_lines(run.outcome.output.decode(errors="replace"), 1))
        effort.failed.update({failure.identity for failure in run.reading.failures})
        known = len(self.suspects)
        for failure in self.lookout.sift(run):
            if self._is_new(failure, run):
                sighting = Sighting(failure, run)
                # A follow-up may be reading the old tuple.
                self.suspects += (Suspect(first=sighting, phase=drawn.phase, simplest=sighting),)
        self.test.all_suspects += tuple((self, suspect) for suspect in self.suspects[known:])
        return list(self.suspects[known:])

    def _add_first(self, run: Run) -> None:
        # A test program has no cache of results, whatever its tests print.
        self.first = replace(run.reading, cached_result="") if self.case.group else run.reading
        self.without_template = run.outcome.execution.without_template
        self.omits_leak_check = omits_leak_check(run.outcome)
        self.sample = run if self._keeps_sample else None
        self._learn(1)  # Every later schedule is based on this one, and the agenda needs to know its concurrency.

    def _is_new(self, failure: Failure, run: Run) -> bool:
        """A failure that was known only with a delay is new without one, because no slow machine is then needed."""
        known = [
            suspect.identity
            for suspect in self.suspects
            if suspect.identity.test == failure.test and (run.is_delayed or not suspect.first.run.is_delayed)
        ]
        return failure.identity not in known and len(known) < FAILURES_PER_TEST_MAX

    def note_limit(self, phase: Phase, run: Run) -> None:
        if phase is self.main_phase:
            self.limit = self.limit or run.outcome.limit
        else:
            self.later_limit = self.later_limit or run.outcome.limit

    def note_cut(self, phase: Phase, virtual_s: float, wall_s: float) -> None:
        if phase is self.main_phase:
            self.cut_s = max(self.cut_s, virtual_s)
            self.cut_wall_s = max(self.cut_wall_s, wall_s)

    def observe(self, run: Run) -> None:
        """Record what a drawn schedule or a control says about the case's other failures."""
        if run.compared and not run.compared.met_limit:
            self.observe(run.compared)
        self.durations = self.durations.after(run)
        if not run.reading.failures:
            self.harmless.update(run.outcome.refused)
            self.passing = self.passing or Passing(run.schedule, run.reading)
        if run.schedule.holds:
            return
        if len(self.unheld) < self.control_schedules or _identities(run.reading) not in map(_identities, self.unheld):
            self.unheld.append(run.reading)


def _identities(reading: Reading) -> set[Identity]:
    return {failure.identity for failure in reading.failures}


@dataclass(frozen=True, slots=True, eq=False)
class ProgramTracks:
    """The records of a `Program`."""

    tracks: Sequence[Track]
    whole: Track | None = None
    neighbours: int = 0

    @property
    def all_tracks(self) -> list[Track]:
        return [*self.tracks, *([self.whole] if self.whole else [])]

    def accepted_in(self, track: Track) -> dict[str, str]:
        """Return the reasons of the accepted failures of a case, wherever it has run, by the name of their test."""
        entries = [entry for one in (track, *track.subtests) for entry in one.lookout.accepted]
        entries += [one for one in self.whole.lookout.accepted if one.test == track.case.name] if self.whole else []
        return {entry.test: entry.accepted for entry in entries}

    @property
    def has_neighbours(self) -> bool:
        return self.whole is not None and len(self.tracks) + self.neighbours > 1


class Inquiry(NamedTuple):
    """A failure, with the case and the program in which it has occurred."""

    program: ProgramTracks
    track: Track
    suspect: Suspect

    @property
    def is_of_whole(self) -> bool:
        return self.track is self.program.whole

    @property
    def track_alone(self) -> Track | None:
        """If the failure is of a whole program, the case in which its test runs alone."""
        tracks = self.program.tracks if self.is_of_whole else ()
        return next((track for track in tracks if track.case.name == self.suspect.identity.test), None)
