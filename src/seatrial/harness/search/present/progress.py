"""Shows a search while it runs: as a live status area on a terminal, and as a line for each event in a log."""

from __future__ import annotations

import math
import os
import textwrap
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
from seatrial.text.terminal import printable
from seatrial.text.wording import plural

REDRAW_EVERY_S: Final = 0.2
SILENCE_S_MAX: Final = 30.0  # CI services end a job whose log stays silent.
LISTED_MAX: Final = 4  # findings, and slow runs
LOG_WIDTH: Final = 120
ERASE_BELOW: Final = "\r\x1b[J"
CURSOR_UP: Final = "\x1b[{rows}A"
NO_WRAP, WRAP = "\x1b[?7l", "\x1b[?7h"  # A wide character must not add a line.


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
            case Cohort() if task.phase is Phase.OPENING:
                return f"first cohort on {plural(task.trial.nodes, 'node')}"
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
    """Writes to a stream. On a terminal, the cursor rests at the top of the status area."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        self._is_live = stream.isatty() and os.environ.get("TERM") != "dumb"
        self._shown_s = 0.0
        self._area: list[str] = []
        self._items: dict[str, list[str]] = {}
        self._activities: dict[tuple[str, int], str] = {}  # the last line of each slow run, by its place and seed

    def note(self, text: str) -> None:
        """Print a line that stays. A terminal would break it inside a word."""
        line = printable(text)
        if self._is_live and (columns := os.get_terminal_size(self._stream.fileno()).columns):
            line = textwrap.fill(line, columns, subsequent_indent="  ", break_long_words=False, break_on_hyphens=False)
        self._write(line + "\n")

    def note_items(self, items: Sequence[ShownItem]) -> None:
        """Print each item of the checklist whose result is new. One that had no trial waits for the summary."""
        for item in items:
            lines = item_lines(item)
            if item.cpu_s and item.state is not ItemState.PENDING and lines != self._items.get(item.name):
                self._items[item.name] = lines
                self._write("".join(f"{line}\n" for line in lines))

    def note_stand_in(self, seed: int, control: Control, doubted: RunSummary) -> None:
        failure = doubted.problems[0].describe() if doubted.problems else doubted.reason
        if failure:  # Otherwise the same control continues.
            self.note(f"running seed {seed} {control}: {failure:.200}")

    def on_slow_run(self, job: Job, line: str) -> None:
        self._activities[job.place, job.seed] = f"  seed {job.seed}: {' '.join(line.split())}"

    def show(self, status: Status) -> None:
        if status.spent_s < self._shown_s + (REDRAW_EVERY_S if self._is_live else SILENCE_S_MAX):
            return
        self._shown_s = status.spent_s
        running = {(job.place, job.seed) for job in status.running.values()}
        self._activities = {key: line for key, line in self._activities.items() if key in running}
        slow = [*self._activities.values()][:LISTED_MAX]
        if not self._is_live:
            for line in ("; ".join([*status.phases(), status.headline()]), *slow[:1]):
                self.note(line[:LOG_WIDTH])
            return
        findings = [f"finding  {title}" for title in status.findings[:LISTED_MAX]]
        self._area = [status.headline(), *status.phases(), *slow, *findings]
        self._write("")

    def close(self) -> None:
        self._area = []
        self._write("")

    def _write(self, text: str) -> None:
        self._stream.write(ERASE_BELOW + text + self._drawn_area() if self._is_live else text)
        self._stream.flush()

    def _drawn_area(self) -> str:
        columns, rows = os.get_terminal_size(self._stream.fileno())  # Both are 0 if the terminal has no known size.
        lines = self._area[: rows - 1] if rows else self._area
        if not lines:
            return ""
        width = columns or None
        text = "".join(printable(line)[:width] + "\n" for line in lines)
        return NO_WRAP + text + WRAP + CURSOR_UP.format(rows=len(lines))
