"""Gives the user of `seatrial verify` a first answer, the runs and the time that FIXED needs, and the progress."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from seatrial.env import Clock
from seatrial.harness.search.work.accounts import duration
from seatrial.harness.trial.shrinking.verification import Verification
from seatrial.text.wording import plural

LINE_EVERY_S: Final = 10.0
SHRINKING_FROM_S: Final = 60.0  # A verification that takes less is not worth shortening.
SHRINKING_SHARE: Final = 0.25  # of its time, which is the most that a vain attempt adds
BUDGET_MARGIN: Final = 1.3  # The times of runs vary.
ASSUMED_PASSES: Final = 2  # A few runs say little, so the share that passes is taken as if so many more had passed.


class VerifyProgress:
    """The progress on one finding, which may take `budget_s`.

    `width` returns the number of runs in a batch. `findings` is the number of findings that share `--budget`.
    """

    def __init__(
        self, clock: Clock, budget_s: float, width: Callable[[], int], note: Callable[[str], None], findings: int = 1
    ) -> None:
        self.so_far: Verification | None = None
        self._clock = clock
        self._budget_s = budget_s
        self._width = width
        self._note = note
        self._findings = findings
        self._began_s = self._printed_s = self._updated_s = clock.now_us() / 1e6
        self._earlier_s = 0.0  # spent on an earlier script, and on shrinking it
        self._old_runs_at_start = 0
        self._has_estimated = False
        self._has_warned = False

    def has_time(self) -> bool:
        return self._clock.now_us() / 1e6 < self._began_s + self._budget_s

    def update(self, so_far: Verification) -> None:
        self.so_far = so_far
        self._updated_s = self._clock.now_us() / 1e6
        if not so_far.runs:
            self._old_runs_at_start = so_far.before.runs
        elif not self._has_estimated:
            self._has_estimated, self._printed_s = True, self._updated_s
            self._note(f"first answer: {_describe_first_run(so_far)}")
            self._note(self._describe_progress(so_far) if so_far.ambiguous else self._describe_needs(so_far))
        elif any(so_far.missing) and self._updated_s >= self._printed_s + LINE_EVERY_S:
            self._printed_s = self._updated_s
            self._note(self._describe_progress(so_far))
        is_estimate_firm = self._has_estimated and not self.shrinking_s  # A shorter script may replace this one.
        if is_estimate_firm and any(so_far.missing) and not (self._has_warned or so_far.ambiguous):
            self._warn_of_short_budget(so_far)

    @property
    def shrinking_s(self) -> float:
        """The time that a long script may be shrunk for. It is 0 except after the first of many slow runs."""
        so_far = self.so_far
        if so_far is None or so_far.runs != 1 or so_far.ambiguous or so_far.obstacle:
            return 0
        left_s = self._left_s(so_far)
        return SHRINKING_SHARE * min(left_s, self._budget_s - self._spent_s) if left_s >= SHRINKING_FROM_S else 0

    def time_to_shrink(self) -> Callable[[], bool]:
        """Return a function that is true for `shrinking_s` from now on."""
        end_us = self._clock.now_us() + self.shrinking_s * 1e6
        return lambda: self._clock.now_us() < end_us

    def begin_again(self) -> None:
        """Estimate the time again, because the runs that follow have another script."""
        now_s = self._clock.now_us() / 1e6
        self._earlier_s = now_s - self._began_s
        self._budget_s -= self._earlier_s
        self._began_s = self._updated_s = now_s
        self._has_estimated = self._has_warned = False

    def _warn_of_short_budget(self, so_far: Verification) -> None:
        if self._spent_s + self._left_s(so_far) > self._budget_s:
            self._has_warned = True
            self._note(
                f"the budget leaves this finding {duration(self._budget_s)}, which will probably not suffice; "
                f"{budget_option(self.needed_s)} probably would"
            )
            self._note("a further command starts afresh, and does not count the runs that have passed in this one")

    @property
    def needed_s(self) -> float:
        """The `--budget` with which a new attempt would reach an answer, or 0 if no run has shown that yet."""
        if self.so_far is None or not self._has_estimated:
            return 0
        share_s = BUDGET_MARGIN * (self._earlier_s + self._spent_s + self._left_s(self.so_far))
        return share_s * self._findings  # Each finding is sure of only its share.

    @property
    def _spent_s(self) -> float:
        return self._updated_s - self._began_s

    def _left_s(self, so_far: Verification) -> float:
        """Extrapolate from the batches so far. A run of the old build is usually alone in its batch."""
        missing = so_far.missing
        passed = so_far.passes + so_far.variations
        new_runs = passed + so_far.inconclusive
        runs_per_pass = 1 if so_far.ambiguous else (new_runs + ASSUMED_PASSES) / (passed + ASSUMED_PASSES)
        batches = 1 + math.ceil((new_runs - 1) / self._width()) + so_far.before.runs - self._old_runs_at_start
        batches_left = math.ceil((missing.scripts + missing.variations) * runs_per_pass / self._width()) + missing.old
        return self._spent_s / max(1, batches) * batches_left

    def _describe_needs(self, so_far: Verification) -> str:
        missing = so_far.missing
        runs = f"{plural(missing.scripts, 'passing run')} of the script and {plural(missing.variations, 'variation')}"
        if missing.old:
            runs = f"about {plural(missing.old, 'run')} that measure the old program, and about {runs}"
        return f"FIXED still needs {runs}, which takes about {duration(self._left_s(so_far))}"

    def _describe_progress(self, so_far: Verification) -> str:
        missing = so_far.missing
        if so_far.ambiguous:
            left = f"{plural(missing.scripts + missing.variations, 'more run')} will look for the finding itself"
            return f"a run may show a second bug, so {left}; about {duration(self._left_s(so_far))} left"
        passed = so_far.passes + so_far.variations
        parts = [f"{passed} of {passed + missing.scripts + missing.variations} runs have passed"]
        if diverted := so_far.diverted.total():
            parts.append(f"{diverted} met another finding")
        if others := so_far.undecided + so_far.weak:
            parts.append(f"{others} did not count")
        if missing.old:
            parts.append(f"the old program needs {missing.old} more")
        return f"{', '.join(parts)}; about {duration(self._left_s(so_far))} left"


def _describe_first_run(so_far: Verification) -> str:
    if so_far.passes:
        return "the script has passed once, which may be luck"
    if so_far.met:
        return f"the script gave only {' and '.join(sorted(so_far.met))}, so that run does not count"
    if so_far.weak:
        return f"the script had no anomaly, but tested too little to count: {so_far.weakness}"
    return f"the script had no anomaly, but no verdict either: {so_far.reason}"


def budget_option(seconds: float) -> str:
    """Return the option for a time, rounded up."""
    return f"--budget {math.ceil(seconds / 10) * 10}s" if seconds < 110 else f"--budget {math.ceil(seconds / 60)}m"
