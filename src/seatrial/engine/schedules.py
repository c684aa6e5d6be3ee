"""The schedules of a command, and the choice of their holds. `native/holds` carries them out.

In a ranked schedule, the engine gives each thread a priority, and holds it at each place of the project's own code
next to a lock, at each line that a runtime announces, and at each call on an object that the test changes. The others
have a few holds that are drawn before the run, from all places that earlier runs of the test have reached. Each kind
finds races that the other misses. If a test has lines, every second schedule holds only some of those.
"""

from __future__ import annotations

import math
import random
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from enum import Enum, StrEnum
from itertools import accumulate, cycle, product
from pathlib import Path
from typing import Final, Protocol, Self

import msgspec

from seatrial.engine.blocks.elf import MALFORMED
from seatrial.engine.blocks.sources import Sources
from seatrial.engine.blocks.traits import Trait
from seatrial.engine.coverage import ProgramCoverage
from seatrial.engine.execution import Execution
from seatrial.engine.lines import LineVisits
from seatrial.frames import Frame

# After this many ranked schedules, one has listed holds. The second number applies if only calls are ranked.
RANKED_IN_A_ROW, RANKED_IN_A_ROW_AT_CALLS = 4, 1
EARLY_VISITS: Final = 3  # A ranking holds at no fewer visits to each place.
# The rounds of rankings take turns at the first visits and at later ones. Each has about this many holds at the places
# that have more than EARLY_VISITS.
EARLY_HOLDS, LATE_HOLDS = 100, 600
SKIPPED_VISITS_MAX: Final = 10_000  # Each visit before the late holds costs a stop.
REDRAWING_PERIODS: Final = (8, 2, 1)  # the `Ranking.period` that each round has in turn
LOCKSTEP_PLACES_MAX: Final = 50  # In a test with more ranked blocks, threads in lockstep rarely meet.
TIGHT_SPREAD, LOOSE_SPREAD = 8, 32
LIKELY_GAP_WEIGHT: Final = 4  # of a write, or a block with several visits, in the choice of a last place
PLAIN_PERIOD: Final = 8  # One in this many of the schedules that may have a survey has no holds.
SURVEYED_PLACES: Final = 100  # A test with this many places is surveyed in every run, and a larger one less often.
FIRST_FULL_SURVEY: Final = 8  # the number of that schedule, unless the test has few places next to locks
HOLDS_MAX: Final = 64
VISITS_PER_HOLD: Final = 3
# A hold that only changes the order ends after the other threads have worked for this long.
ORDER_NS: Final = (20_000, 4_000_000)
SLOW_HOLDS_MAX: Final = 4
DELAY_SPREAD: Final = 8  # The delays of a schedule are between this fraction of the longest one allowed, and that.
LOOPBACK_SHARE: Final = 1 / 4  # of the schedules with a delay, if threads can be held too
GROWTH: Final = 3  # If the engine stopped counting a block's visits, a hold may wait for this many times as many.
RANKED_BLOCKS: Final = Trait.OWN_CODE | Trait.NEAR_SYNC  # Lines are in this group too.
CALLS, OBJECTS = "calls", "objects"
# The share of the listed holds that goes to each kind of place.
SHARES: Final[dict[Trait | str, int]] = {
    RANKED_BLOCKS: 12,
    Trait.OWN_CODE: 4,
    Trait.NEAR_SYNC: 2,
    Trait(0): 1,
    Trait.PYTHON_LOCK: 4,
    CALLS: 2,
    OBJECTS: 4,
}
SHARED_OBJECT_WEIGHT: Final = 16  # An object that only one thread has used has the weight 1.
# The calls with which a thread can affect or observe another, each with its weight.
CALL_WEIGHTS: Final = {
    "futex": 8,
    **dict.fromkeys(("read", "write", "sendto", "recvfrom", "sendmsg", "recvmsg", "writev", "readv"), 2),
    **dict.fromkeys(("connect", "accept", "accept4", "bind", "listen", "shutdown", "close", "clone", "kill"), 1),
    **dict.fromkeys(("poll", "ppoll", "select", "pselect6", "epoll_wait", "epoll_pwait", "clock_nanosleep"), 1),
    **dict.fromkeys(("openat", "pread64", "pwrite64", "fsync", "fdatasync", "flock", "sched_yield"), 1),
    **dict.fromkeys(("rename", "renameat", "renameat2", "unlink", "unlinkat", "mkdir", "mkdirat"), 1),
}
LINE_SHARES: Final = (1 / 3, 1 / 6)  # of the lines that get a hold in `_holds_at_lines`
NEAREST_LINES: Final = 3


class Where(StrEnum):
    """The kinds of place, in the order of their numbers in the engine."""

    BLOCK = "block"
    BEFORE_CALL = "before"
    AFTER_CALL = "after"
    LOOPBACK = "loopback"
    LINE = "line"


_WHERES: Final = tuple(Where)
IN_CODE: Final = frozenset({Where.BLOCK, Where.LINE})


class Place(msgspec.Struct, frozen=True):
    """A basic block, a line that a runtime has announced, a system call or loopback.

    Attributes:
        name: The hash of the block's program, the call's name, or "line".
        offset: That of the block, the key of the line or of the call's file or socket, or 0 for a call on anything.
    """

    where: Where
    name: str
    offset: int = 0


LOOPBACK: Final = Place(Where.LOOPBACK, "loopback")


def frames_of_lines(execution: Execution) -> dict[Place, Frame]:
    """Return the source of each line that was a place in a run."""
    return {_place_of(line): line.frame for line in execution.line_visits}


def _place_of(line: LineVisits) -> Place:
    return Place(Where.LINE, "line", line.key)


class Hold(msgspec.Struct, frozen=True):
    """The pause of the thread that makes a visit to a place. The first visit has the number 1.

    A hold that `is_slow` lasts for its duration. Any other ends sooner if the other threads only wait for timers.
    A slow hold on loopback pauses no thread. From that message on, data is late by at least half of the duration.
    When no thread can run, the hold of the highest `rank` ends first. Only the holds of a ranking have one.
    """

    place: Place
    visit: int
    duration_ns: int
    is_slow: bool = False
    rank: int | msgspec.UnsetType = msgspec.UNSET

    def encode(self) -> str:
        where, place = _WHERES.index(self.place.where), self.place
        return f"{where} {place.name} {place.offset} {self.visit} {self.duration_ns} {self.is_slow:d} {self.rank or 0}"

    @classmethod
    def decode(cls, text: str) -> Self:
        where, name, *numbers = text.split()
        offset, visit, duration_ns, is_slow, rank = map(int, numbers)
        place = Place(_WHERES[int(where)], name, offset)
        return cls(place, visit, duration_ns, bool(is_slow), rank or msgspec.UNSET)


class Ranking(msgspec.Struct, frozen=True):
    """The rule by which the engine draws holds during a run (`native/holds/ranks.c`).

    Attributes:
        seed: It decides the rank of each thread or goroutine.
        first_visit: The first visit to each place that gets a hold, and `last_visit` the last.
        period: The mean number of places after which a thread gets a new rank, or 0 for never.
        is_reversed: Whether the ranks are in the opposite order.
        spread: If it is not 0, the threads run in lockstep: the oldest hold ends first, unless one of about this many
            later holds overtakes it.
    """

    seed: int
    first_visit: int = 1
    last_visit: int = EARLY_VISITS
    period: int = 0
    is_reversed: bool = False
    spread: int = 0

    def encode(self) -> str:
        return f"{self.seed} {self.is_reversed:d} {self.period} {self.spread} {self.first_visit} {self.last_visit}"


class Survey(Enum):
    """The blocks whose visits a run counts, with their numbers in the engine."""

    NONE = None
    ALL = 1
    LOCKS = 2  # Only those next to a lock, or to the start of a goroutine.


class Schedule(msgspec.Struct, frozen=True):
    """Everything that decides the order of a command's threads.

    A hold that is not reached has no effect. Neither has a survey, which counts the visits to blocks. A schedule
    with the holds that a `ranking` has drawn gives the same run as that. With a `subtest`, no visit counts while
    another subtest of Go runs (`native/holds/subtests.c`).
    """

    seed: int
    holds: tuple[Hold, ...] = ()
    survey: Survey = Survey.NONE
    ranking: Ranking | None = None
    subtest: str | None = None

    @property
    def is_ranked(self) -> bool:
        return self.ranking is not None

    @property
    def delay_ns(self) -> int:
        """Its longest delay, or 0 if it only changes the order."""
        return max((hold.duration_ns for hold in self.holds if hold.is_slow), default=0)

    def holds_in(self, execution: Execution) -> tuple[Hold, ...]:
        """Return the listed and the drawn holds of a run, by their numbers in its report."""
        return (*self.holds, *map(Hold.decode, execution.drawn))


class Observed(Protocol):
    @property
    def execution(self) -> Execution: ...

    @property
    def holds(self) -> tuple[Hold, ...]: ...

    @property
    def released(self) -> tuple[Hold, ...]: ...


@dataclass(slots=True)
class _Candidate:
    """A place. Those of one `group` divide its share of the holds by their weights."""

    group: Trait | str
    weight: int
    visits: int = 0
    may_have_more: bool = False


class Planner:
    """Draws the schedules of one test.

    Attributes:
        is_concurrent: Whether the test has started a thread, goroutine or process that ran beside another.
    """

    def __init__(self, seed: int) -> None:
        self._random = random.Random(seed)
        self._count = 0  # of the schedules that may have a survey
        self._rankings = self._draw_rankings()
        self._ranked_in_a_row = 0
        self._ranked_kinds: set[Where] = set()
        self._may_rank = True
        self._are_lines_due = False
        self._line_rounds = cycle(product(LINE_SHARES, (False, True)))
        self._last_places: Counter[Place] = Counter()
        self._has_surveyed_all = False
        self._messages = 0
        self.is_concurrent = False
        self._avoided: set[Place] = set()
        self._candidates: dict[Place, _Candidate] = {}
        self._tries: Counter[Place] = Counter()
        self._programs: dict[str, ProgramCoverage] = {}
        self._lines: dict[Place, Frame] = {}
        self._near: dict[Frame, dict[Place, float]] = {}

    def learn(self, outcome: Observed) -> None:
        """Take note of the places that a run of the test has reached."""
        execution = outcome.execution
        self._programs |= {program.hash: program for program in execution.coverage.programs}
        self._tries.update({hold.place for hold in outcome.holds if not hold.rank})
        self._ranked_kinds |= {hold.place.where for hold in outcome.holds if hold.rank}
        self._messages = max(self._messages, execution.messages)
        self.is_concurrent |= execution.is_concurrent
        for hold in outcome.released:  # To notice polling is costly, so it must not recur.
            self._may_rank &= not hold.rank
            if hold.place.where in IN_CODE:
                self._avoided.add(hold.place)
                self._candidates.pop(hold.place, None)
        for block, traits, visits, may_have_more in execution.block_visits:
            group = Trait(traits) & (Trait.PYTHON_LOCK | RANKED_BLOCKS)
            self._add(Place(Where.BLOCK, *block), _Candidate(group, 1, visits, may_have_more))
        self._lines |= frames_of_lines(execution)
        for line in execution.line_visits:
            self._add(_place_of(line), _Candidate(RANKED_BLOCKS, 1, line.visits))
        for call, visits in execution.call_visits.items():
            for where in (Where.BEFORE_CALL, Where.AFTER_CALL) if call in CALL_WEIGHTS else ():
                self._add(Place(where, call), _Candidate(CALLS, CALL_WEIGHTS[call], visits))
        # Files with random names would pile up, so only the objects of the latest run are kept.
        self._candidates = {place: known for place, known in self._candidates.items() if known.group != OBJECTS}
        for call, key, visits, is_shared in execution.object_visits:
            for where in (Where.BEFORE_CALL, Where.AFTER_CALL):
                weight = SHARED_OBJECT_WEIGHT if is_shared else 1
                self._add(Place(where, call, key), _Candidate(OBJECTS, weight, visits))

    def _add(self, place: Place, seen: _Candidate) -> None:
        if place in self._avoided:
            return
        if place not in self._candidates and place.where in IN_CODE:
            self._near.clear()
        known = self._candidates.setdefault(place, seen)
        if seen.visits >= known.visits:
            known.visits, known.may_have_more = seen.visits, seen.may_have_more

    @property
    def has_places(self) -> bool:
        """Whether a thread can be held. Otherwise, the schedules that vary the order differ only in their seeds."""
        return bool(self._candidates)

    def next(self) -> Schedule:
        """Return a new schedule that varies the order. Unless the first one has ranked holds, no other is ranked."""
        self._are_lines_due = bool(self._lines) and not self._are_lines_due
        if self._are_lines_due:
            return Schedule(self._seed(), self._holds_at_lines())
        has_ranked_blocks = bool(IN_CODE & self._ranked_kinds)
        in_a_row = RANKED_IN_A_ROW if has_ranked_blocks else RANKED_IN_A_ROW_AT_CALLS
        if self._count and not (self._may_rank and self._ranked_kinds and self._ranked_in_a_row < in_a_row):
            self._ranked_in_a_row = 0
            is_plain = self._count % PLAIN_PERIOD == 0
            return self._new_schedule(() if is_plain else self._holds(delay_ns=0))
        self._ranked_in_a_row += 1
        ranking, has_last_place = next(self._rankings)
        holds = self._last_place() if has_last_place or not has_ranked_blocks else ()
        if self._count and self._ranked_in_a_row < in_a_row:  # Only listed holds need a survey before them.
            return Schedule(self._seed(), holds, ranking=ranking)
        return self._new_schedule(holds, ranking)

    def _holds_at_lines(self) -> tuple[Hold, ...]:
        """Return holds at the first visit to some lines, or at the last.

        Most lines are far from a race, and a ranking rarely lets one thread pass many while another stays at one. A
        lost update or wake-up often shows only at the last visit, because a later one would repair it.
        """
        share, is_late = next(self._line_rounds)
        lines = [place for place in self._lines if place in self._candidates]
        chosen = self._random.sample(lines, min(HOLDS_MAX, math.ceil(share * len(lines))))
        return tuple(Hold(place, self._candidates[place].visits if is_late else 1, ORDER_NS[1]) for place in chosen)

    def _draw_rankings(self) -> Iterator[tuple[Ranking, bool]]:
        """Yield rounds of rankings, each with whether it gets a `_last_place`.

        Of any two threads, each is late in the fixed ranks or in their reverse. The other rankings can come between a
        check and an action.
        """
        for number, period in enumerate(cycle(REDRAWING_PERIODS)):
            visits = self._late_visits if number % 2 else self._early_visits
            fixed = Ranking(self._seed(), *visits())
            yield fixed, False
            if self._suits_lockstep:
                yield Ranking(self._seed(), *visits(), spread=TIGHT_SPREAD), False
            yield msgspec.structs.replace(fixed, is_reversed=True), False
            if self._suits_lockstep:
                yield Ranking(self._seed(), *visits(), spread=LOOSE_SPREAD), False
            yield Ranking(self._seed(), *visits(), period=period), False
            yield Ranking(self._seed()), True

    @property
    def _suits_lockstep(self) -> bool:
        return 0 < sum(known.group == RANKED_BLOCKS for known in self._candidates.values()) <= LOCKSTEP_PLACES_MAX

    def _last_place(self) -> tuple[Hold, ...]:
        """Return holds at one ranked block, or before one call on a shared object. They outlast all ranked holds.

        Ranks alone rarely keep a thread at one place while the others pass many, least of all in a pool of threads,
        where each call of a task has another thread.
        """
        weights = {}
        for place, known in self._candidates.items():
            is_shared_call = place.where is Where.BEFORE_CALL and known.group == OBJECTS and known.weight > 1
            if is_shared_call or known.group == RANKED_BLOCKS:
                is_likely = "write" in place.name if is_shared_call else known.visits > 1
                weights[place] = (LIKELY_GAP_WEIGHT if is_likely else 1) / (1 + self._last_places[place]) ** 2
        if not weights:
            return ()
        (place,) = self._random.choices(list(weights), list(weights.values()))
        self._last_places[place] += 1
        # A later hold is shorter, so its thread overtakes the earlier ones.
        return tuple(Hold(place, visit, ORDER_NS[1] // visit) for visit in range(1, EARLY_VISITS + 1))

    def _busy_places(self) -> list[Place]:
        """Return the ranked places that may have more than `EARLY_VISITS`."""
        ranked = {place: known for place, known in self._candidates.items() if known.group in (RANKED_BLOCKS, OBJECTS)}
        return [place for place, known in ranked.items() if known.visits + known.may_have_more > EARLY_VISITS]

    def _early_visits(self) -> tuple[int, int]:
        """Return the first and the last of a range of visits, which is the longer the fewer places are busy."""
        busy = self._busy_places()
        return 1, max(EARLY_VISITS, EARLY_HOLDS // len(busy) if busy else 0)

    def _late_visits(self) -> tuple[int, int]:
        """Return such a range around a random visit to the busiest place."""
        busy = self._busy_places()
        if not busy:
            return self._early_visits()
        length = max(2 * EARLY_VISITS, LATE_HOLDS // len(busy))
        middle = self._visit(max(busy, key=lambda place: self._candidates[place].visits))
        first = max(1, min(middle - length // 2, SKIPPED_VISITS_MAX // len(busy)))
        return first, first + length - 1

    def next_delayed(self, longest_ns: int) -> Schedule | None:
        """Return a new schedule with delays, or None if the test has neither a place nor a message on loopback."""
        holds = self._holds(longest_ns)
        return self._new_schedule(holds) if holds else None

    def _new_schedule(self, holds: tuple[Hold, ...], ranking: Ranking | None = None) -> Schedule:
        self._count += 1
        survey = self._survey()
        self._has_surveyed_all |= survey is Survey.ALL
        return Schedule(self._seed(), holds, survey, ranking)

    def _survey(self) -> Survey:
        """A survey costs a stop at each block, and later ones find little. Some places follow only a hold."""
        if self._count == 1:
            return Survey.LOCKS
        if not self.has_places:  # Visits count only beside another thread, and then calls are places too.
            return Survey.NONE
        is_due = self._count >= FIRST_FULL_SURVEY and self._count.bit_count() == 1
        if self._has_surveyed_all:
            is_cheap = self._random.random() * len(self._candidates) < SURVEYED_PLACES
        else:
            is_cheap = self.is_concurrent and len(self._candidates) < SURVEYED_PLACES
        return Survey.ALL if is_due or is_cheap else Survey.NONE

    def _holds(self, delay_ns: int) -> tuple[Hold, ...]:
        may_be_late = delay_ns > 0 and self._messages > 0
        if may_be_late and (not self.has_places or self._random.random() < LOOPBACK_SHARE):
            first_message = self._log_uniform(1, self._messages)
            return (Hold(LOOPBACK, first_message, self._duration(delay_ns), is_slow=True),)
        if not self.has_places:
            return ()
        visits = sum(candidate.visits for candidate in self._candidates.values())
        most = min(SLOW_HOLDS_MAX if delay_ns else HOLDS_MAX, visits // VISITS_PER_HOLD + 1)
        return self._draw(self._chances(), self._log_uniform(1, most), delay_ns)

    def near(self, frame: Frame | None, hold: Hold) -> Schedule | None:
        """Return a schedule with a hold like one of an earlier build, which took place at `frame`.

        Lines move with a fix, so it is at one of the nearest lines in the same function. Return None if no run has
        reached that function.
        """
        if hold.place == LOOPBACK:
            return Schedule(self._seed(), (hold,)) if self._messages else None
        if hold.place.where not in IN_CODE and hold.place not in self._candidates:  # Its file has another name.
            hold = msgspec.structs.replace(hold, place=Place(hold.place.where, hold.place.name))
        known = self._candidates.get(hold.place)
        if hold.place.where not in IN_CODE or (known and known.group == Trait.PYTHON_LOCK):
            chances = {hold.place: 1.0} if known else {}
        elif frame is None:
            return None
        else:
            if frame not in self._near:
                self._near[frame] = self._places_near(frame)
            chances = {place: chance for place, chance in self._near[frame].items() if place in self._candidates}
        if not chances:
            return None
        drawn = self._draw(chances, 1, hold.duration_ns)[0]
        visit = self._random.choice([hold.visit, drawn.visit])
        return Schedule(self._seed(), (msgspec.structs.replace(hold, place=drawn.place, visit=visit),))

    def _places_near(self, frame: Frame) -> dict[Place, float]:
        distances = {
            place: abs(int(other.line or 0) - int(frame.line or 0))
            for place, other in (self._frames_of_blocks() | self._lines).items()
            if other.function == frame.function and Path(other.file).name == Path(frame.file).name
        }
        nearest = sorted(set(distances.values()))[: 2 * NEAREST_LINES]
        return {place: 1 / (1 + nearest.index(far)) for place, far in distances.items() if far in nearest}

    def _frames_of_blocks(self) -> dict[Place, Frame]:
        frames = {}
        for program in self._programs.values():
            offsets = [place.offset for place in self._candidates if place.name == program.hash]
            try:
                locations = Sources(Path(program.path)).locate_offsets(offsets, as_in_gdb=False) if offsets else {}
            except (OSError, *MALFORMED):
                continue
            for offset, location in locations.items():
                place = Place(Where.BLOCK, program.hash, offset)
                frames[place] = Frame(location.function, location.file, str(location.line))
        return frames

    def _chances(self) -> dict[Place, float]:
        """Give each group its share, and within a group prefer the places at which few runs have held a thread."""
        weights = {
            place: candidate.weight / (1 + (0 if candidate.group == CALLS else self._tries[place]))
            for place, candidate in self._candidates.items()
        }
        totals: dict[Trait | str, float] = {}
        for place, weight in weights.items():
            group = self._candidates[place].group
            totals[group] = totals.get(group, 0) + weight
        scales = {group: SHARES[group] / total for group, total in totals.items()}
        return {place: weight * scales[self._candidates[place].group] for place, weight in weights.items()}

    def _draw(self, chances: Mapping[Place, float], count: int, delay_ns: int) -> tuple[Hold, ...]:
        places = self._random.choices(list(chances), cum_weights=list(accumulate(chances.values())), k=count)
        return _distinct(Hold(place, self._visit(place), self._duration(delay_ns), delay_ns > 0) for place in places)

    def _visit(self, place: Place) -> int:
        candidate = self._candidates[place]
        if candidate.may_have_more and self._random.random() < 1 / 2:
            return self._log_uniform(1, GROWTH * candidate.visits)
        return self._random.randint(1, candidate.visits)

    def _duration(self, delay_ns: int) -> int:
        if delay_ns:
            return self._log_uniform(max(1, delay_ns // DELAY_SPREAD), delay_ns)
        # Most holds last until the other threads can do no more. The others end in the middle of their work.
        is_long = self._random.random() < 2 / 3
        return self._random.randint(ORDER_NS[1] // 2, ORDER_NS[1]) if is_long else self._log_uniform(*ORDER_NS)

    def _log_uniform(self, low: int, high: int) -> int:
        return min(high, int(math.exp(self._random.uniform(math.log(low), math.log(high + 1))) + 1e-9))

    def _seed(self) -> int:
        return self._random.getrandbits(32)


def _distinct(holds: Iterable[Hold]) -> tuple[Hold, ...]:
    return tuple({(hold.place, hold.visit): hold for hold in holds}.values())
