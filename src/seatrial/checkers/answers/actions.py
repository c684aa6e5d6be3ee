"""The actions that `experiments` asks for, and that `harness/operations/answer_watch` performs."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import pairwise
from typing import Final, NamedTuple, TypeAlias

from seatrial.checkers.answers.log import SurveyKind, Twinned, TwinsEnded
from seatrial.checkers.answers.sequences import Step

AGREEMENT_S: Final = 2.0  # for the nodes to agree on a twin
PAUSE_S_MIN: Final = 0.05
PAUSE_S_MAX: Final = 2.0
POLL_S_MIN: Final = 0.5
PAUSE_NS_MIN: Final = 250_000_000  # A shorter gap between two changes is only the time that a request takes.


class PlannedChange(NamedTuple):
    """A change of one object, and the nodes to which it is sent in turn until one accepts it.

    Attributes:
        attempts: How often it is sent while it certainly fails.
        delay_ns: In a `Schedule`, how long after the responses to the changes without a delay it is sent.
    """

    key: str
    step: Step
    nodes: Sequence[int | None]
    attempts: int = 1
    delay_ns: int = 0


class Schedule(NamedTuple):
    """The changes of one object. They begin no sooner than at `start_ns` in the log."""

    start_ns: int
    changes: Sequence[PlannedChange]

    def split(self) -> tuple[Sequence[PlannedChange], Sequence[PlannedChange]]:
        """Return its changes before and after the first pause."""
        gaps_ns = (later.delay_ns - earlier.delay_ns for earlier, later in pairwise(self.changes))
        count = next((count for count, gap_ns in enumerate(gaps_ns, 1) if gap_ns >= PAUSE_NS_MIN), len(self.changes))
        return self.changes[:count], self.changes[count:]

    def shifted(self, shift_ns: int) -> Schedule:
        """Return a schedule whose first pause is longer by this time, or shorter as far as possible."""
        first, rest = self.split()
        shift_ns = max(shift_ns, first[-1].delay_ns - rest[0].delay_ns) if rest else 0
        later = (change._replace(delay_ns=change.delay_ns + shift_ns) for change in rest)
        return Schedule(self.start_ns - shift_ns, [*first, *later])


class Twin(NamedTuple):
    """A new key, with its original's changes before and since the fault, and the entry that tells the log of it."""

    key: str
    earlier: Sequence[PlannedChange]
    later: Sequence[PlannedChange] = ()
    entry: Twinned | None = None


class Experiment(NamedTuple):
    """Twins that get their earlier changes, are read and watched in place of the fault, and then get the later ones."""

    twins: Sequence[Twin]
    watch_s: float = 0
    sending_s_max: float | None = None


class TimedExperiment(NamedTuple):
    """Twins that get their changes by these schedules, and are then read."""

    entries: Sequence[Twinned]
    schedules: Sequence[Schedule]


class Send(NamedTuple):
    """Further changes, in one series for each object."""

    series: Sequence[Sequence[PlannedChange]]


class Retry(NamedTuple):
    """A further attempt at a change that its object has refused."""

    change: PlannedChange


class Read(NamedTuple):
    """A survey of these objects, in which the nodes get `patience_s` to agree."""

    purpose: SurveyKind
    keys: Sequence[str]
    patience_s: float = 0


class Watch(NamedTuple):
    """Surveys of objects that no fault has met, for this long, or until they are no longer wanted."""

    keys: Sequence[str]
    seconds: float
    patience_s: float = AGREEMENT_S
    is_wanted: Callable[[], bool] = lambda: True


class Pause(NamedTuple):
    """A time without requests."""

    seconds: float


Action: TypeAlias = Experiment | TimedExperiment | Send | Retry | Read | Watch | Pause | TwinsEnded
