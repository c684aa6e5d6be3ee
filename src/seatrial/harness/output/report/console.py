"""Console output of a run: a progress line while it runs, and a summary with the verdict at the end.

Invariant: all output goes to the given stream, and control characters in text from clients and nodes are escaped.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import TextIO

import msgspec
import rich.console
from rich.live import Live
from rich.text import Text

from seatrial.harness.output.report.summary import RunSummary, plural
from seatrial.harness.output.report.synopsis import bare_synopsis, synopsis
from seatrial.history import Json
from seatrial.text.screen import ROWS, lay_out
from seatrial.text.terminal import printable_block, printable_line

LEADERS_SHOWN = 6
PLAIN_LINE_EVERY_S = 5.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Progress:
    """A snapshot of a run. `leaders` maps each Raft group to its leader's node id, or to None if it has no leader."""

    elapsed_s: float
    duration_s: float
    ok: int = 0
    fail: int = 0
    info: int = 0
    faults: Sequence[str] = ()  # descriptions of the active faults
    leaders: Mapping[str, int | None] | None = None


def progress_line(progress: Progress, phase: str) -> Text:
    """Format the elapsed time, the operations by outcome, the leaders and the active faults as one line."""
    line = Text(no_wrap=True, overflow="ellipsis")
    is_overtime, duration_s = progress.elapsed_s > progress.duration_s, round(progress.duration_s, 1)
    total = f" / {duration_s:g}" if duration_s and not is_overtime else ""
    line.append(f"{progress.elapsed_s:6.1f}{total} s  ", style="bold")
    if is_overtime and phase == "under faults":
        phase = "waiting for the last faults"
    line.append(f"{phase}  ")
    line.append(f"{progress.ok:,} ok", style="green")
    line.append("  ")
    line.append(f"{progress.fail:,} fail", style="red" if progress.fail else "dim")
    line.append("  ")
    line.append(f"{progress.info:,} info", style="yellow" if progress.info else "dim")
    if progress.leaders:
        line.append(f"  {printable_line(_leaders(progress.leaders))}", style="cyan")
    for fault in progress.faults:
        line.append(f"  ⚡ {printable_line(fault)}", style="bold magenta")
    return line


def _leaders(leaders: Mapping[str, int | None]) -> str:
    """Format the groups by leader: "leaders: node 1 (metadata, kv) · none (log/1)". Many groups are only counted."""
    by_node: dict[int | None, list[str]] = {}
    for group, node in leaders.items():
        by_node.setdefault(node, []).append(group)
    ordered = sorted(by_node.items(), key=lambda item: (item[0] is None, item[0] or 0))
    parts = []
    for node, groups in ordered:
        leader = "none" if node is None else f"node {node}"
        if len(leaders) == 1:
            return f"leader: {leader}"
        names = ", ".join(groups) if len(leaders) <= LEADERS_SHOWN else plural(len(groups), "group")
        parts.append(f"{leader} ({names})")
    return f"leaders: {' · '.join(parts)}"


class Console:
    """Prints a run's progress and verdict to a stream, unless `quiet` is set.

    On a terminal, the progress line is redrawn in place. Otherwise it is printed every 5 s of the run and at each new
    phase, so that logs stay readable.
    """

    def __init__(self, stream: TextIO, *, quiet: bool = False, every_s: float = PLAIN_LINE_EVERY_S) -> None:
        self._every_s = every_s
        self._rich = rich.console.Console(file=stream, quiet=quiet, highlight=False)
        self._quiet = quiet
        self._live: Live | None = None
        self._phase = ""
        self._printed_s = float("-inf")

    def begin(self, command: str) -> None:
        """Print the replay command first, so that it is known even if the run never ends."""
        self._rich.print(Text.assemble(("replay  ", "dim"), printable_line(command)), soft_wrap=True)

    def phase(self, name: str) -> None:
        """Announce the start of a phase."""
        self._phase = name
        self._printed_s = float("-inf")
        if self._live is not None:
            self._live.update(Text(f"{name} …", style="bold"))
        elif self._rich.is_terminal and not self._quiet:
            # Redraw only on updates, so that no extra thread runs beside the event loop.
            self._live = Live(Text(f"{name} …", style="bold"), console=self._rich, transient=True, auto_refresh=False)
            self._live.start()
        else:
            self._rich.print(f"{name} …", markup=False)
        if self._live is not None:
            self._live.refresh()

    def progress(self, progress: Progress) -> None:
        """Show the current progress."""
        line = progress_line(progress, self._phase)
        if self._live is not None:
            self._live.update(line, refresh=True)
        elif progress.elapsed_s >= self._printed_s + self._every_s:
            self._printed_s = progress.elapsed_s
            self._rich.print(line, soft_wrap=True)

    def notice(self, text: str) -> None:
        """Print an event at once."""
        self._rich.print(Text(printable_block(text), style="yellow"), soft_wrap=True)

    def verdict(self, verdict: Mapping[str, Json], *, verbose: bool = False) -> None:
        """Print the summary of the object of verdict.json. It fits one screen, unless `verbose` is set."""
        self.close()
        try:
            summary = msgspec.convert(verdict, RunSummary, strict=False)
            paragraphs = synopsis(summary, report=verdict.get("report"), verbose=verbose)
        except Exception as error:  # The details of a user's anomaly must not change the exit status.
            paragraphs = bare_synopsis(verdict, error)
        for label, text, style in lay_out(paragraphs, None if verbose else ROWS):
            self._rich.print(Text.assemble((label, "dim"), (text, style)), soft_wrap=True)

    def close(self) -> None:
        """Release the terminal. Safe to call twice."""
        if self._live is not None:
            self._live.stop()
            self._live = None
