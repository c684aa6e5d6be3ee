"""The schedules of a command, and the choice of their holds. `native/holds/planned_holds.c` carries them out.

In a short test, most blocks run only once, so a hold cannot wait to learn which ones recur. As in PCT (probabilistic
concurrency testing), the holds are drawn before the run, from the places that earlier runs of the test have reached.
"""

from __future__ import annotations

import math
import random
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import Enum, StrEnum
from itertools import accumulate
from pathlib import Path
from typing import Final, Protocol

import msgspec

from seatrial.engine.blocks.elf import MALFORMED
from seatrial.engine.blocks.sources import Sources
from seatrial.engine.blocks.traits import Trait
from seatrial.engine.coverage import ProgramCoverage
from seatrial.engine.execution import Execution
from seatrial.frames import Frame

PLAIN_PERIOD: Final = 8  # One schedule in this many has no holds.
SURVEYED_PLACES: Final = 100  # A test with this many places is surveyed in every run, and a larger one less often.
FIRST_FULL_SURVEY: Final = 8  # the number of that schedule, unless the test has few places next to locks
HOLDS_MAX: Final = 64
VISITS_PER_HOLD: Final = 3
# A hold that only changes the order ends after the other threads have worked for this long.
ORDER_NS: Final = (20_000, 4_000_000)
DELAYS_NS: Final = tuple(ms * 1_000_000 for ms in (1, 4, 15, 50, 150, 500))  # the steps in which delays grow
SLOW_HOLDS_MAX: Final = 4
DELAY_SPREAD: Final = 8  # The delays of a schedule are between this fraction of the longest one allowed, and that.
LOOPBACK_SHARE: Final = 1 / 4  # of the schedules with a delay, if threads can be held too
GROWTH: Final = 3  # If the engine stopped counting a block's visits, a hold may wait for this many times as many.
# The share of the holds that goes to each kind of block.
BLOCK_SHARES: Final = {
    Trait.OWN_CODE | Trait.NEAR_SYNC: 12,
    Trait.OWN_CODE: 4,
    Trait.NEAR_SYNC: 2,
    Trait(0): 1,
    Trait.PYTHON_LOCK: 4,
}
CALLS_SHARE: Final = 2
INSTALLED: Final = ("/usr/bin/", "/usr/sbin/", "/usr/lib/", "/bin/", "/sbin/", "/lib/", "/lib64/")
# The calls with which a thread can affect or observe another, each with its weight.
CALL_WEIGHTS: Final = {
    "futex": 8,
    **dict.fromkeys(("read", "write", "sendto", "recvfrom", "sendmsg", "recvmsg", "writev", "readv"), 2),
    **dict.fromkeys(("connect", "accept", "accept4", "bind", "listen", "shutdown", "close", "clone", "kill"), 1),
    **dict.fromkeys(("poll", "ppoll", "select", "pselect6", "epoll_wait", "epoll_pwait", "clock_nanosleep"), 1),
    **dict.fromkeys(("openat", "pread64", "pwrite64", "fsync", "fdatasync", "flock", "sched_yield"), 1),
    **dict.fromkeys(("rename", "renameat", "renameat2", "unlink", "unlinkat", "mkdir", "mkdirat"), 1),
}
NEAREST_LINES: Final = 3


class Where(StrEnum):
    """The kinds of place, in the order of their numbers in the engine."""

    BLOCK = "block"
    BEFORE_CALL = "before"
    AFTER_CALL = "after"
    LOOPBACK = "loopback"


class Place(msgspec.Struct, frozen=True):
    """A basic block, a system call or loopback. `name` is the hash of the block's program, or the call's name."""

    where: Where
    name: str
    offset: int = 0


LOOPBACK: Final = Place(Where.LOOPBACK, "loopback")


class Hold(msgspec.Struct, frozen=True):
    """The pause of the thread that makes a visit to a place. The first visit has the number 1.

    A hold that `is_slow` lasts for its duration. Any other ends sooner if the other threads only wait for timers.
    A slow hold on loopback pauses no thread. From that message on, data is late by at least half of the duration.
    """

    place: Place
    visit: int
    duration_ns: int
    is_slow: bool = False

    def encode(self) -> str:
        where, place = list(Where).index(self.place.where), self.place
        return f"{where} {place.name} {place.offset} {self.visit} {self.duration_ns} {self.is_slow:d}"


class Survey(Enum):
    """The blocks whose visits a run counts, with their numbers in the engine."""

    NONE = None
    ALL = 1
    LOCKS = 2  # Only those next to a lock, or to the start of a goroutine.


class Schedule(msgspec.Struct, frozen=True):
    """Everything that decides the order of a command's threads.

    A hold that is not reached has no effect. Neither has a survey, which counts the visits to blocks.
    """

    seed: int
    holds: tuple[Hold, ...] = ()
    survey: Survey = Survey.NONE

    @property
    def delay_ns(self) -> int:
        """Its longest delay, or 0 if it only changes the order."""
        return max((hold.duration_ns for hold in self.holds if hold.is_slow), default=0)


class Observed(Protocol):
    @property
    def execution(self) -> Execution: ...

    @property
    def holds(self) -> tuple[Hold, ...]: ...

    @property
    def released(self) -> tuple[Hold, ...]: ...


@dataclass(slots=True)
class _Candidate:
    """A place. Those of one `group` divide its `share` of the holds by their weights."""

    group: Trait | None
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
        self._count = 0
        self._has_surveyed_all = False
        self._messages = 0
        self.is_concurrent = False
        self._avoided: set[Place] = set()
        self._candidates: dict[Place, _Candidate] = {}
        self._tries: Counter[Place] = Counter()
        self._programs: dict[str, ProgramCoverage] = {}
        self._near: dict[Frame, dict[Place, float]] = {}

    def learn(self, outcome: Observed) -> None:
        """Take note of the places that a run of the test has reached."""
        execution = outcome.execution
        self._programs |= {program.hash: program for program in execution.coverage.programs}
        self._tries.update({hold.place for hold in outcome.holds})
        self._messages = max(self._messages, execution.messages)
        self.is_concurrent |= execution.is_concurrent
        for hold in outcome.released:
            if hold.place.where is Where.BLOCK:  # To notice polling is costly, so it must not recur.
                self._avoided.add(hold.place)
                self._candidates.pop(hold.place, None)
        for block, traits, visits, may_have_more in execution.block_visits:
            is_installed = self._programs[block.program].path.startswith(INSTALLED)
            relevant = Trait.PYTHON_LOCK if is_installed else Trait.PYTHON_LOCK | Trait.OWN_CODE | Trait.NEAR_SYNC
            group = Trait(traits) & relevant
            self._add(Place(Where.BLOCK, *block), _Candidate(group, 1, visits, may_have_more))
        for call, visits in execution.call_visits.items():
            for where in (Where.BEFORE_CALL, Where.AFTER_CALL) if call in CALL_WEIGHTS else ():
                self._add(Place(where, call), _Candidate(None, CALL_WEIGHTS[call], visits))

    def _add(self, place: Place, seen: _Candidate) -> None:
        if place in self._avoided:
            return
        known = self._candidates.setdefault(place, seen)
        if seen.visits >= known.visits:
            known.visits, known.may_have_more = seen.visits, seen.may_have_more

    @property
    def has_places(self) -> bool:
        """Whether a thread can be held. Otherwise, the schedules that vary the order differ only in their seeds."""
        return bool(self._candidates)

    def next(self) -> Schedule:
        """Return a new schedule that varies the order. Until a place is known, it has no holds."""
        is_plain = self._count % PLAIN_PERIOD == 0
        return self._new_schedule(() if is_plain else self._holds(delay_ns=0))

    def next_delayed(self, longest_ns: int) -> Schedule | None:
        """Return a new schedule with delays, or None if the test has neither a place nor a message on loopback."""
        holds = self._holds(longest_ns)
        return self._new_schedule(holds) if holds else None

    def _new_schedule(self, holds: tuple[Hold, ...]) -> Schedule:
        self._count += 1
        survey = self._survey()
        self._has_surveyed_all |= survey is Survey.ALL
        return Schedule(self._seed(), holds, survey)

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
        known = self._candidates.get(hold.place)
        if hold.place.where is not Where.BLOCK or (known and known.group == Trait.PYTHON_LOCK):
            chances = {hold.place: 1.0} if known else {}
        elif frame is None:
            return None
        else:
            nearest = self._near.get(frame) or self._near.setdefault(frame, self._blocks_near(frame))
            chances = {place: chance for place, chance in nearest.items() if place in self._candidates}
        if not chances:
            return None
        drawn = self._draw(chances, 1, hold.duration_ns)[0]
        visit = self._random.choice([hold.visit, drawn.visit])
        return Schedule(self._seed(), (msgspec.structs.replace(hold, place=drawn.place, visit=visit),))

    def _blocks_near(self, frame: Frame) -> dict[Place, float]:
        distances = {}
        for program in self._programs.values():
            offsets = [place.offset for place in self._candidates if place.name == program.hash]
            try:
                locations = Sources(Path(program.path)).locate_offsets(offsets, as_in_gdb=False) if offsets else {}
            except (OSError, *MALFORMED):
                continue
            for offset, location in locations.items():
                if location.function == frame.function and Path(location.file).name == Path(frame.file).name:
                    distances[Place(Where.BLOCK, program.hash, offset)] = abs(location.line - int(frame.line or 0))
        nearest = sorted(set(distances.values()))[: 2 * NEAREST_LINES]
        return {place: 1 / (1 + nearest.index(far)) for place, far in distances.items() if far in nearest}

    def _chances(self) -> dict[Place, float]:
        """Give each group its share, and within a group prefer the places at which few runs have held a thread."""
        weights = {
            place: candidate.weight / (1 + (self._tries[place] if place.where is Where.BLOCK else 0))
            for place, candidate in self._candidates.items()
        }
        totals: dict[Trait | None, float] = {}
        for place, weight in weights.items():
            group = self._candidates[place].group
            totals[group] = totals.get(group, 0) + weight
        scales = {
            group: (CALLS_SHARE if group is None else BLOCK_SHARES[group]) / total for group, total in totals.items()
        }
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
