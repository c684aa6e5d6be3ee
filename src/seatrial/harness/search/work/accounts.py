"""The time of each phase of a search, and so the time at which it ends.

Invariant: apart from the runs that decide the verdict, no run starts once its phase has used its time, or once the
phases together have used theirs. Only `--time-limit` shortens the budget, or ends a run that has started.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Collection
from typing import Final

from seatrial.harness.search.work.tasks import Phase, Task
from seatrial.harness.search.work.time_limit import TimeLimit, reporting_s
from seatrial.text.wording import plural

CHECKLIST_S_MIN: Final = 300.0  # for the items' further trials; or the budget, if that is more
COHORTS_S: Final = 300.0  # for those of the opening
FOLLOWING_UP_S_MIN: Final = 60.0  # or the budget, if that is more
RETRY_S: Final = 60.0  # for each stored finding
LONG_BUDGET_S: Final = 60.0  # From this budget on, a search sends thousands of writes, and has larger cohorts.
# The shares of `--time-limit`.
CHECKLIST_SHARE: Final = 0.25  # for the opening, apart from the items' first trials
HALF: Final = 0.5  # for the stored findings at most, and for following up at least


class Accounts:
    """The accounts of one search. Time is shared out among the runs that are in progress, so the sum is wall time.

    Attributes:
        is_long: Whether the search can afford long trials.
        retry_s_max: The time that `--time-limit` leaves for each stored finding.
    """

    def __init__(
        self,
        limit: TimeLimit,
        budget_s: float | None,
        *,
        has_checklist: bool = False,
        has_cohorts: bool = False,
        stored: int = 0,
    ) -> None:
        self._limit = limit
        self._budget_s = budget_s
        self._runs_s = max(0, limit.left_for_runs_s) if limit.is_set else math.inf
        self._spent_s: defaultdict[Phase, float] = defaultdict(float)
        self._charged_s = limit.spent_s
        self._has_checklist = has_checklist
        opening_s = has_checklist * max(CHECKLIST_S_MIN, budget_s or 0) + has_cohorts * COHORTS_S
        self._opening_s = min(opening_s, CHECKLIST_SHARE * self._runs_s)
        self.is_long = min(budget_s or 0, CHECKLIST_SHARE * self._runs_s) >= LONG_BUDGET_S
        self.retry_s_max = HALF * self._runs_s / max(1, stored)
        self._retries_s = stored * RETRY_S

    def allowed_s(self, phase: Phase) -> float:
        """With `--repeat` alone, the time that its trials have taken stands for the budget."""
        match phase:
            case Phase.OPENING:
                return self._opening_s
            case Phase.DRAWING:
                return self._budget_s or math.inf
            case Phase.FOLLOWING_UP if self._limit.is_set:
                return max(HALF * self._runs_s, self._runs_s - (self._budget_s or 0))
            case Phase.FOLLOWING_UP:
                return max(FOLLOWING_UP_S_MIN, self._budget_s or self._spent_s[Phase.DRAWING])
        return math.inf

    def spent_s(self, phase: Phase) -> float:
        return self._spent_s[phase]

    def left_s(self, phase: Phase) -> float:
        """The budget never pays for the excess of another phase, because that could cost a search its finding."""
        shared_s = self._limit.left_for_runs_s if phase is Phase.DRAWING else self.left_in_all_s
        return min(self.allowed_s(phase) - self._spent_s[phase], shared_s)

    def has_time(self, phase: Phase) -> bool:
        return self.left_s(phase) > 0

    @property
    def left_in_all_s(self) -> float:
        """The time in which runs still start. A run that outlasts its phase takes the excess from the others."""
        if self._limit.is_set:
            return self._limit.left_for_runs_s
        return self._total_s - sum(self._spent_s[phase] for phase in Phase if phase is not Phase.DECIDING)

    @property
    def _total_s(self) -> float:
        return sum(self.allowed_s(phase) for phase in Phase if phase is not Phase.DECIDING)

    def start(self) -> None:
        """Begin to count. Building the system belongs to no phase."""
        self._charged_s = self._limit.spent_s

    def charge(self, running: Collection[Task]) -> None:
        """Share out the time since the last call. A deciding run overdraws no account."""
        seconds = self._elapse()
        for task in running:
            share_s = seconds / len(running)
            own_s = min(share_s, max(0, self.left_s(task.phase))) if task.decides else share_s
            self._spent_s[task.phase] += own_s
            task.charged_s += own_s
            self._spent_s[Phase.DECIDING] += share_s - own_s
        for inquiry in {task.inquiry[0] for task in running if task.inquiry}:
            inquiry.effort.seconds += seconds

    def refund(self, task: Task, share: float) -> None:
        """Move this share of a run's time out of its phase, because the run spent it on compiling or disassembling."""
        self._spent_s[task.phase] -= share * task.charged_s
        self._spent_s[Phase.DECIDING] += share * task.charged_s

    def charge_tracing(self) -> None:
        self._spent_s[Phase.FOLLOWING_UP] += self._elapse()

    def _elapse(self) -> float:
        before_s, self._charged_s = self._charged_s, self._limit.spent_s
        return self._charged_s - before_s

    def ends_within_s(self, *, is_opening: bool = True) -> float:
        """Return the most time that the command still takes. Once the opening is over, its account lapses."""
        if self._limit.is_set:
            return self._limit.left_s
        phases = [Phase.DRAWING, Phase.FOLLOWING_UP, *[Phase.OPENING] * is_opening]
        runs_s = min(self.left_in_all_s, sum(max(0, self.left_s(phase)) for phase in phases))
        retries_s = max(0, self._retries_s - self._spent_s[Phase.DECIDING]) * is_opening
        return max(0, runs_s, self.left_s(Phase.DRAWING)) + retries_s + reporting_s(self._total_s)

    def is_unbounded(self, task: Task) -> bool:
        """Return whether a run's time now counts against neither an account nor `--time-limit`."""
        has_account = task.phase is not Phase.DECIDING and self.has_time(task.phase)
        return not (has_account or self._limit.is_set)

    def describe_end(self, runs: int | None) -> str:
        """Return a phrase on how long the search takes."""
        if self._limit.is_set:  # The user's own number is not rounded to minutes.
            limit_s = math.ceil(self._limit.total_s)
            return f"for at most {f'{limit_s} s' if limit_s % 60 else duration(limit_s)}"
        seconds = self.ends_within_s()
        if seconds == math.inf:
            return f"for {plural(runs or 0, 'trial')}"
        return f"for at most {duration(seconds)}{' after the checklist' if self._has_checklist else ''}"

    def describe(self) -> str:
        """Return the accounts, or "" if `--time-limit` says enough."""
        if self._limit.is_set:
            return ""
        parts = {
            "stored findings": self._retries_s,
            "the opening trials": self._opening_s,
            "random trials": self._budget_s,
            "findings": self.allowed_s(Phase.FOLLOWING_UP),
        }
        listed = ", ".join(f"{duration(seconds)} for {what}" for what, seconds in parts.items() if seconds)
        return f"{listed}\n(a trial that has begun can take longer, unless you pass --time-limit)"


def duration(seconds: float) -> str:
    """Format a time. It is rounded up, because it is a bound."""
    seconds = math.ceil(round(seconds, 3))
    return f"{seconds} s" if seconds < 120 else f"{math.ceil(seconds / 60)} min"
