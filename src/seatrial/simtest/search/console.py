"""The console output of `seatrial sim`: progress, the verdict, and the commands that replay failures.

Progress goes to stderr. It is redrawn in place on a terminal, and printed every few seconds otherwise, so this module
inspects the real process. All numbers come from the report.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, TextIO

import rich.console
from rich.live import Live
from rich.text import Text

from seatrial.env import RealClock
from seatrial.sim.case import Case, Outcome, Violation
from seatrial.simtest.search.campaign import Failing, Report, validity_of
from seatrial.simtest.search.shrink import Progress
from seatrial.text.wording import plural

PLAIN_LINE_EVERY_US: Final = 5_000_000
REDRAW_EVERY_US: Final = 100_000
BAR_COLUMNS: Final = 24
FAILING_SHOWN: Final = 20
MESSAGE_COLUMNS: Final = 400
GLYPHS: Final = {"VALID": "✓", "INVALID": "✗", "UNKNOWN": "?"}


class Console:
    """Prints progress to a stream, unless `quiet` is set."""

    def __init__(self, stream: TextIO, *, quiet: bool = False) -> None:
        self._rich = rich.console.Console(file=stream, quiet=quiet, highlight=False)
        self._clock = RealClock()
        self._live: Live | None = None
        self._next_us = 0
        self._shown = ""
        self._failing_said = 0

    def hunting(self, report: Report) -> None:
        """Show the progress of a search.

        Each failing seed is printed at once on a line that is not overwritten, in case the search is interrupted.
        """
        for failing in report.failing[self._failing_said : FAILING_SHOWN]:
            self.print_line(f"✗ {failing.replay}  {_violation_line(failing.violation)}")
        self._failing_said = len(report.failing)
        self._show(hunt_line(report), last=report.done == report.seeds)

    def shrinking(self, progress: Progress) -> None:
        self._show(shrink_line(progress), last=False)

    def print_line(self, text: str) -> None:
        """Print a line that the progress display does not overwrite."""
        self.close()
        self._rich.print(text, markup=False, soft_wrap=True)

    def close(self) -> None:
        """Release the terminal. Safe to call twice."""
        if self._live is not None:
            self._live.stop()
            self._live = None

    def _show(self, line: Text, *, last: bool) -> None:
        now_us = self._clock.now_us()
        if (now_us < self._next_us and not last) or line.plain == self._shown:
            return
        self._shown = line.plain
        if not self._rich.is_terminal:
            self._next_us = now_us + PLAIN_LINE_EVERY_US
            self._rich.print(line, soft_wrap=True)
            return
        self._next_us = now_us + REDRAW_EVERY_US
        if self._live is None:
            # Redraw only on updates. A refresh thread could be holding a lock during a fork.
            self._live = Live(line, console=self._rich, transient=True, auto_refresh=False)
            self._live.start()
        self._live.update(line, refresh=True)


def hunt_line(report: Report) -> Text:
    """Format the progress, speed and number of failures of a search as one line."""
    seconds = max(report.seconds, 1e-6)
    if report.seconds_max is None:
        share, left_s = report.done / max(1, report.seeds), seconds / max(1, report.done) * (report.seeds - report.done)
        of_all = f" / {report.seeds:,}"
    else:
        share, left_s, of_all = min(1.0, seconds / report.seconds_max), report.seconds_max - seconds, ""
    done = int(BAR_COLUMNS * share)
    line = Text(no_wrap=True, overflow="ellipsis")
    line.append("━" * done, style="cyan")
    line.append("━" * (BAR_COLUMNS - done), style="dim")
    line.append(f"  {report.done:,}{of_all} seeds", style="bold")
    if report.failing:
        line.append(f"  {len(report.failing):,} INVALID", style="bold red")
    line.append(f"  {report.virtual_us / 1000000.0 / seconds:,.0f} virtual s per second")
    if 0 < report.done < report.seeds and left_s > 0:
        line.append(f"  {left_s:,.0f} s left", style="dim")
    return line


def shrink_line(progress: Progress) -> Text:
    """Format the current shrinking step and the size of the case as one line."""
    line = Text(no_wrap=True, overflow="ellipsis")
    line.append("shrinking  ", style="bold")
    line.append(f"{plural(progress.runs, 'run')}  {_size(progress.case)}  ")
    line.append(progress.doing, style="dim")
    return line


def describe_shrinking(last: Progress, first: Case) -> str:
    """Summarize a finished shrink: the sizes, the number of runs, and whether it ran out of time."""
    runs = plural(last.runs, "run")
    how = f"(time ran out after {runs}; a smaller case may exist)" if last.is_late else f"in {runs}"
    return f"{_size(first)} became {_size(last.case)} {how}"


def _size(case: Case) -> str:
    return f"{plural(len(case.faults), 'fault')}, {plural(case.nodes, 'node')}, {case.duration_us / 1e6:g} s"


def describe_report(report: Report, *, interrupted: bool = False, marks_missed: int = 0) -> str:
    """Return the verdict and statistics of a search. The headline agrees with the command's exit status."""
    last = report.first_seed + report.seeds - 1
    where = f"level {report.level}, seeds {report.first_seed:,} to {last:,}"
    validity = validity_of(failing.violation for failing in report.failing)
    count = len({failing.seed for failing in report.failing})
    finished, planned = plural(report.done, "seed"), plural(report.seeds, "seed")
    if interrupted:
        found = f"{count:,} failed" if count else "no violation so far"
        head = f"? UNKNOWN  stopped after {report.done:,} of {planned}, {found} ({where})"
    elif marks_missed and validity != "INVALID":
        head = f"✗ INVALID  {finished} did not reach {marks_missed:,} of the coverage marks ({where})"
    elif validity == "UNKNOWN":
        head = f"? UNKNOWN  the simulator itself failed in {count:,} of {finished} ({where})"
    elif validity == "INVALID":
        head = f"✗ INVALID  {count:,} of {finished} found a violation ({where})"
    else:
        done = "" if report.done == report.seeds else f"{report.done:,} of "
        head = f"✓ VALID  {done}{planned}, no violation ({where})"
    lines = [head, "", *_failing_lines(report.failing)]
    seconds = max(report.seconds, 1e-6)
    lines.append(
        f"{report.virtual_us / 1000000.0:,.0f} virtual seconds in {report.seconds:,.1f} s "
        f"({report.virtual_us / 1000000.0 / seconds:,.0f} per second); {report.events:,} events"
    )
    lines.append(f"operations: {_counts(report.operations)}")
    if report.bit:
        bit = ", ".join(f"{kind} {bit:,}/{carried_out:,}" for kind, (carried_out, bit) in sorted(report.bit.items()))
        lines.append(f"faults that took effect: {bit}")
    lines.append(
        f"coverage marks reached: {len(report.marks)}; cases replayed to check determinism: {report.replayed:,}"
    )
    return "\n".join(lines)


def _failing_lines(failing: Sequence[Failing]) -> list[str]:
    lines = []
    for one in failing[:FAILING_SHOWN]:
        lines += [f"  {_violation_line(one.violation)}", f"    replay  {one.replay} --trace", ""]
    if len(failing) > FAILING_SHOWN:
        lines += [f"  and {len(failing) - FAILING_SHOWN:,} more; --json lists all", ""]
    return lines


def _violation_line(violation: Violation) -> str:
    said = " ".join(violation.message.split())
    said = said if len(said) <= MESSAGE_COLUMNS else f"{said[: MESSAGE_COLUMNS - 1]}…"
    return f"{violation.name} at {violation.at_us / 1e6:.3f} s: {said}"


def _counts(counts: Mapping[str, int]) -> str:
    return ", ".join(f"{count:,} {name}" for name, count in counts.items()) or "none"


def describe_outcome(case: Case, outcome: Outcome) -> str:
    """Format the verdict of one case."""
    validity = validity_of(outcome.violations)
    verdict = f"{GLYPHS[validity]} {validity}"
    lines = [f"{verdict}  level {case.level}, seed {case.seed}: {_size(case)}"]
    for violation in outcome.violations:
        lines.append(f"  {_violation_line(violation)}")
        lines += [f"    {name}: {_indented(value)}" for name, value in violation.detail.items()]
    lines.append(
        f"digest {outcome.digest}; {outcome.virtual_us / 1e6:,.1f} virtual seconds, {outcome.events:,} events; "
        f"operations: {_counts(outcome.operations)}"
    )
    return "\n".join(lines)


def _indented(value: object) -> str:
    return str(value).rstrip().replace("\n", "\n      ")
