"""The time that each phase of a search has used, and the time that it has left.

With `--time-limit`, every phase can use whatever that leaves, and `--budget` also limits the random trials. Without
it, the budget stands in for the limit of each phase that the verdict does not need. Either time also counts the runs
that the verdict needs against the further trials of items, so those start only if the checklist has left some of it.

Invariant: no run starts once its phase has used its time. Only `--time-limit` ends a run that has started.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Collection, Sequence
from statistics import median
from typing import Final

from seatrial.harness.search.work.tasks import Phase, Task
from seatrial.harness.search.work.time_limit import TimeLimit, reporting_s
from seatrial.text.wording import plural

FOLLOWING_UP_S_MIN: Final = 60.0  # without `--time-limit`, so that a finding is shrunk even after a small budget
RETRY_S: Final = 60.0  # for each stored finding
LARGE_COHORT_S: Final = 60.0  # Such a cohort must fit the budget, and a quarter of the limit.
HALF: Final = 0.5
USUAL_TRIES: Final = 3  # A first try may take as long as so many usual ones.


class Accounts:
    """The accounts of one search. Time is shared out among the runs that are in progress, so the sum is wall time.

    Attributes:
        affords_large_cohorts: Whether there is time for cohorts with more objects than usual.
        retry_s_max: The time that `--time-limit` leaves for each stored finding.
    """

    def __init__(
        self,
        limit: TimeLimit,
        budget_s: float | None,
        *,
        has_checklist: bool = False,
        stored: int = 0,
        chosen_items: Sequence[str] = (),
    ) -> None:
        self._limit = limit
        self._budget_s = budget_s
        self._runs_s = max(0, limit.left_for_runs_s)
        self._spent_s: defaultdict[Phase, float] = defaultdict(float)
        self._charged_s = limit.spent_s
        self._has_checklist = has_checklist
        self._chosen_items = chosen_items
        self.affords_large_cohorts = min(budget_s or 0, self._runs_s / 4) >= LARGE_COHORT_S
        self.retry_s_max = HALF * self._runs_s / max(1, stored)
        self._retries_s = stored * RETRY_S

    def allowed_s(self, phase: Phase) -> float:
        """With `--repeat` alone, the time that its trials have taken stands for the budget."""
        if phase is Phase.DRAWING:
            return min(self._budget_s or math.inf, self._runs_s)
        if phase is Phase.DECIDING or self._limit.is_set:
            return self._runs_s
        if phase is Phase.OPENING:
            return (self._budget_s or 0) if self._has_checklist else 0
        return max(FOLLOWING_UP_S_MIN, self._budget_s or self._spent_s[Phase.DRAWING])

    def spent_s(self, phase: Phase) -> float:
        return self._spent_s[phase]

    def counted_s(self, phase: Phase) -> float:
        """Return the time that counts against a phase. The opening has begun with the runs that the verdict needs."""
        earlier_s = self._spent_s[Phase.DECIDING] if phase is Phase.OPENING else 0
        return earlier_s + self._spent_s[phase]

    def left_s(self, phase: Phase) -> float:
        return min(self.allowed_s(phase) - self.counted_s(phase), self._limit.left_for_runs_s)

    def has_time(self, phase: Phase) -> bool:
        return self.left_s(phase) > 0

    def first_try_s(self, items: int, workers: int, earlier_s: Sequence[float]) -> float:
        """Return the time after which an item's first try is put off. `earlier_s` has the durations of the others.

        That is its share of `--time-limit`, unless all items are slow on this system. Tries that were put off count
        with the time that they had, so the next ones get more.
        """
        if not earlier_s:
            return math.inf
        return max(self._runs_s * workers / items, USUAL_TRIES * median(earlier_s))

    def start(self) -> None:
        """Begin to count. Building the system belongs to no phase."""
        self._charged_s = self._limit.spent_s

    def charge(self, running: Collection[Task]) -> None:
        """Share out the time since the last call."""
        seconds = self._elapse()
        for task in running:
            self._spent_s[task.phase] += seconds / len(running)
            task.charged_s += seconds / len(running)
        for inquiry in {task.inquiry[0] for task in running if task.inquiry}:
            inquiry.effort.seconds += seconds

    def refund(self, task: Task, share: float) -> None:
        """Take this share of a run's time out of its phase, because the run spent it on compiling or disassembling."""
        self._spent_s[task.phase] -= share * task.charged_s

    def charge_tracing(self) -> None:
        self._spent_s[Phase.FOLLOWING_UP] += self._elapse()

    def _elapse(self) -> float:
        before_s, self._charged_s = self._charged_s, self._limit.spent_s
        return self._charged_s - before_s

    def ends_within_s(self) -> float:
        """Return the most time that the command still takes, apart from the checklist and the runs that have begun."""
        if self._limit.is_set:
            return self._limit.left_s
        if self._chosen_items:  # Their runs are the whole search, and no account limits them.
            return math.inf
        phases = (Phase.OPENING, Phase.DRAWING, Phase.FOLLOWING_UP)
        runs_s = sum(max(0, self.left_s(phase)) for phase in phases)
        retries_s = max(0, self._retries_s - self._spent_s[Phase.DECIDING])
        return runs_s + retries_s + reporting_s(sum(map(self.allowed_s, phases)))

    def is_unbounded(self, task: Task) -> bool:
        """Return whether a run's time now counts against neither an account nor `--time-limit`."""
        has_account = task.phase is not Phase.DECIDING and self.has_time(task.phase)
        return not (has_account or self._limit.is_set)

    def describe_end(self, runs: int | None) -> str:
        """Return a phrase on how long the search takes."""
        if self._limit.is_set:  # The user's own number is not rounded to minutes.
            limit_s = math.ceil(self._limit.total_s)
            return f"for at most {f'{limit_s} s' if limit_s % 60 else duration(limit_s)}"
        if self._chosen_items:
            return f"for {plural(len(self._chosen_items), 'item')} of the checklist"
        seconds = self.ends_within_s()
        if seconds == math.inf:
            return f"for {plural(runs or 0, 'trial')}"
        return f"for at most {duration(seconds)}{' after the checklist' if self._has_checklist else ''}"

    def describe(self) -> str:
        """Return what the first line leaves open, or "" if `--time-limit` says enough."""
        if self._limit.is_set:
            return ""
        if self._chosen_items:
            return "there is no time limit, unless you pass --time-limit"
        return "a trial that has begun can take longer, unless you pass --time-limit"


def duration(seconds: float) -> str:
    """Format a time. It is rounded up, because it is a bound."""
    seconds = math.ceil(round(seconds, 3))
    return f"{seconds} s" if seconds < 120 else f"{math.ceil(seconds / 60)} min"
