"""Shows a search while it runs: as a live status area on a terminal, and as a line for each event in a log."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, TextIO

from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.search.checklist.items import ShownItem
from seatrial.harness.search.checklist.judging import ItemState
from seatrial.harness.search.present.summary import item_lines
from seatrial.harness.search.record.totals import Totals
from seatrial.harness.search.work.accounts import Accounts, duration
from seatrial.harness.search.work.purposes import Cohort, Comparison, Control, Drawn, DrawnRounds, Item, Probe, Retry
from seatrial.harness.search.work.tasks import Phase, Task
from seatrial.harness.trial.runners.repeat import Job
from seatrial.text.display import Display
from seatrial.text.terminal import printable_block
from seatrial.text.wording import plural

LISTED_MAX: Final = 4  # findings, and slow runs
LOG_WIDTH: Final = 120


@dataclass(frozen=True, slots=True, kw_only=True)
class Status:
    """The state of a search. `left_s` is the most time that it still takes, and `findings` has their titles."""

    spent_s: float
    left_s: float
    totals: Totals
    accounts: Accounts
    running: Mapping[Task, Job] = field(default_factory=dict)
    findings: Sequence[str] = ()
    checklist: Sequence[ShownItem] = ()

    def headline(self) -> str:
        unbounded = list(filter(self.accounts.is_unbounded, self.running))
        is_on_checklist = any(isinstance(task.purpose, Item) and task.phase is Phase.DECIDING for task in unbounded)
        after = " after the checklist" if is_on_checklist else " after this trial" if unbounded else ""
        parts = [f"at most {duration(self.left_s)} left{after}"] if self.left_s < math.inf else []
        parts += [plural(self.totals.trials, "trial")]
        parts += [plural(self.totals.elections, "election")] if self.totals.elections else []
        return ", ".join([*parts, plural(len(self.findings), "finding")])

    def phases(self) -> list[str]:
        """Return a line for each activity of the workers, with its progress."""
        busy = Counter(map(self._activity_of, self.running))
        return [activity + (f" ({runs} at once)" if runs > 1 else "") for activity, runs in busy.items()]

    def _activity_of(self, task: Task) -> str:
        if task.stand_ins:
            return f"repeating a trial {task.stand_ins[-1].control}".removesuffix(f" {Control.AGAIN}")
        match task.purpose:
            case Probe():
                return "probing which requests the system knows"
            case Retry():
                return "trying the stored findings"
            case Comparison(control):
                return f"repeating a failure {control}"
            case Item():
                tested = [item for item in self.checklist if item.state is not ItemState.PENDING]
                return f"checklist: {len(tested)} of {plural(len(self.checklist), 'item')}"
            case Cohort() if task.phase is not Phase.DRAWING:
                return f"first trial with many objects, on {plural(task.trial.nodes, 'node')}"
            case Cohort() | Drawn() | DrawnRounds():
                return f"random trials{self._time_of(Phase.DRAWING)}"
        return f"shrinking and measuring findings{self._time_of(Phase.FOLLOWING_UP)}"

    def _time_of(self, phase: Phase) -> str:
        if self.accounts.allowed_s(phase) == math.inf:
            return ""
        if not self.accounts.has_time(phase):
            return ": finishing the last"
        spent_s = self.accounts.spent_s(phase)
        return f": {math.floor(spent_s)} of {round(spent_s + self.accounts.left_s(phase))} s"


class Progress:
    """Writes to a stream. Its clock is that of the search."""

    def __init__(self, stream: TextIO) -> None:
        self._spent_s = 0.0
        self._display = Display(stream, lambda: self._spent_s)
        self._items: dict[str, list[str]] = {}
        self._activities: dict[tuple[str, int], str] = {}  # the last line of each slow run, by its place and seed

    def note(self, text: str) -> None:
        for line in printable_block(text).split("\n"):
            self._display.note(line)

    def note_items(self, items: Sequence[ShownItem]) -> None:
        """Print each item of the checklist whose result is new. One that had no trial waits for the summary."""
        for item in items:
            lines = item_lines(item)
            if item.cpu_s and item.state is not ItemState.PENDING and lines != self._items.get(item.name):
                self._items[item.name] = lines
                for line in lines:
                    self.note(line)

    def note_stand_in(self, seed: int, control: Control, doubted: RunSummary) -> None:
        failure = doubted.problems[0].describe() if doubted.problems else doubted.reason
        if failure:  # Otherwise the same control continues.
            self.note(f"running seed {seed} {control}: {failure:.200}")

    def on_slow_run(self, job: Job, line: str) -> None:
        self._activities[job.place, job.seed] = f"  seed {job.seed}: {' '.join(line.split())}"

    def show(self, status: Status) -> None:
        self._spent_s = status.spent_s
        if not self._display.is_due():
            return
        running = {(job.place, job.seed) for job in status.running.values()}
        self._activities = {key: line for key, line in self._activities.items() if key in running}
        slow = [*self._activities.values()][:LISTED_MAX]
        if self._display.is_live:
            findings = [f"finding  {title}" for title in status.findings[:LISTED_MAX]]
            self._display.show(status.headline(), *status.phases(), *slow, *findings)
        else:
            lines = ["; ".join([*status.phases(), status.headline()]), *slow[:1]]
            self._display.show(*(line[:LOG_WIDTH] for line in lines))

    def close(self) -> None:
        self._display.close()
