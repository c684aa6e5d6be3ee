"""The schedules of a command, and the choice of their holds. `native/planned_holds.c` carries them out.

In a short test, most blocks run only once, so a hold cannot wait to learn which ones recur. As in PCT (probabilistic
concurrency testing), the holds are drawn before the run, from the places that earlier runs of the test have reached.
"""

from __future__ import annotations

import math
import random
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import StrEnum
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
HOLDS_MAX: Final = 64
VISITS_PER_HOLD: Final = 3
# A hold that only changes the order ends after the other threads have worked for this long.
ORDER_NS: Final = (20_000, 4_000_000)
SLOW_NS: Final = (1_000_000, 500_000_000)
SLOW_HOLDS_MAX: Final = 4
GROWTH: Final = 3  # If the engine stopped counting a block's visits, a hold may wait for this many times as many.
# The share of the holds that goes to each kind of block.
BLOCK_SHARES: Final = {Trait.OWN_CODE | Trait.NEAR_SYNC: 12, Trait.OWN_CODE: 4, Trait.NEAR_SYNC: 2, Trait(0): 1}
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


class Place(msgspec.Struct, frozen=True):
    """A basic block or a system call. `name` is the hash of the block's program, or the name of the call."""

    where: Where
    name: str
    offset: int = 0


class Hold(msgspec.Struct, frozen=True):
    """The pause of the thread that makes a visit to a place. The first visit has the number 1.

    A hold that `is_slow` lasts for its duration. Any other ends sooner if the other threads only wait for timers.
    """

    place: Place
    visit: int
    duration_ns: int
    is_slow: bool = False

    def encode(self) -> str:
        where, place = list(Where).index(self.place.where), self.place
        return f"{where} {place.name} {place.offset} {self.visit} {self.duration_ns} {self.is_slow:d}"


class Schedule(msgspec.Struct, frozen=True):
    """Everything that decides the order of a command's threads.

    A hold that is not reached has no effect. Neither has a survey, which counts the visits to every block.
    """

    seed: int
    holds: tuple[Hold, ...] = ()
    surveys: bool = False


class Observed(Protocol):
    @property
    def execution(self) -> Execution: ...

    @property
    def holds(self) -> tuple[Hold, ...]: ...


@dataclass(slots=True)
class _Candidate:
    """A place. Those of one `group` divide its `share` of the holds by their weights."""

    group: Trait | None
    weight: int
    visits: int = 0
    may_have_more: bool = False


class Planner:
    """Draws the schedules of one test. With `slow`, timers expire during its holds."""

    def __init__(self, seed: int, *, slow: bool = False) -> None:
        self._random = random.Random(seed)
        self._is_slow = slow
        self._count = 0
        self._candidates: dict[Place, _Candidate] = {}
        self._tries: Counter[Place] = Counter()
        self._programs: dict[str, ProgramCoverage] = {}
        self._near: dict[Frame, dict[Place, float]] = {}

    def learn(self, outcome: Observed) -> None:
        """Take note of the places that a run of the test has reached."""
        execution = outcome.execution
        self._programs |= {program.hash: program for program in execution.coverage.programs}
        self._tries.update({hold.place for hold in outcome.holds})
        for block, traits, visits, may_have_more in execution.block_visits:
            is_installed = self._programs[block.program].path.startswith(INSTALLED)
            group = Trait(0 if is_installed else traits & (Trait.OWN_CODE | Trait.NEAR_SYNC))
            self._add(Place(Where.BLOCK, *block), _Candidate(group, 1, visits, may_have_more))
        for call, visits in execution.call_visits.items():
            for where in (Where.BEFORE_CALL, Where.AFTER_CALL) if call in CALL_WEIGHTS else ():
                self._add(Place(where, call), _Candidate(None, CALL_WEIGHTS[call], visits))

    def _add(self, place: Place, seen: _Candidate) -> None:
        known = self._candidates.setdefault(place, seen)
        if seen.visits >= known.visits:
            known.visits, known.may_have_more = seen.visits, seen.may_have_more

    def next(self) -> Schedule:
        """Return a new schedule. Until a place is known, it has no holds."""
        self._count += 1
        # A survey costs a stop at each block, and later ones find little. Some places are reached only after a hold.
        is_cheap = self._random.random() * len(self._candidates) < SURVEYED_PLACES
        surveys = is_cheap or (self._count > PLAIN_PERIOD and self._count.bit_count() == 1)
        if not self._candidates or self._count % PLAIN_PERIOD == 1:
            return Schedule(self._seed(), surveys=surveys)
        visits = sum(candidate.visits for candidate in self._candidates.values())
        most = min(SLOW_HOLDS_MAX if self._is_slow else HOLDS_MAX, visits // VISITS_PER_HOLD + 1)
        return Schedule(self._seed(), self._draw(self._chances(), self._log_uniform(1, most)), surveys)

    def near(self, frame: Frame | None, hold: Hold) -> Schedule | None:
        """Return a schedule with a hold like one of an earlier build, which took place at `frame`.

        Lines move with a fix, so it is at one of the nearest lines in the same function. Return None if no run has
        reached that function.
        """
        if hold.place.where is not Where.BLOCK:
            chances = {hold.place: 1.0} if hold.place in self._candidates else {}
        elif frame is None:
            return None
        else:
            chances = self._near.get(frame) or self._near.setdefault(frame, self._blocks_near(frame))
        if not chances:
            return None
        drawn = self._draw(chances, 1)[0]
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

    def _draw(self, chances: Mapping[Place, float], count: int) -> tuple[Hold, ...]:
        places = self._random.choices(list(chances), cum_weights=list(accumulate(chances.values())), k=count)
        return _distinct(Hold(place, self._visit(place), self._duration(), self._is_slow) for place in places)

    def _visit(self, place: Place) -> int:
        candidate = self._candidates[place]
        if candidate.may_have_more and self._random.random() < 1 / 2:
            return self._log_uniform(1, GROWTH * candidate.visits)
        return self._random.randint(1, candidate.visits)

    def _duration(self) -> int:
        if self._is_slow:
            return self._log_uniform(*SLOW_NS)
        # Most holds last until the other threads can do no more. The others end in the middle of their work.
        is_long = self._random.random() < 2 / 3
        return self._random.randint(ORDER_NS[1] // 2, ORDER_NS[1]) if is_long else self._log_uniform(*ORDER_NS)

    def _log_uniform(self, low: int, high: int) -> int:
        return min(high, int(math.exp(self._random.uniform(math.log(low), math.log(high + 1))) + 1e-9))

    def _seed(self) -> int:
        return self._random.getrandbits(32)


def _distinct(holds: Iterable[Hold]) -> tuple[Hold, ...]:
    return tuple({(hold.place, hold.visit): hold for hold in holds}.values())
