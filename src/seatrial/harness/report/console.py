"""Console output of a run: a progress line while it runs, and a summary with the verdict at the end.

Invariant: all output goes to the given stream, and control characters in text from clients and nodes are escaped.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import TextIO

import msgspec
import rich.console
from rich.console import Group
from rich.live import Live
from rich.panel import Panel
from rich.table import Table
from rich.text import Text

from seatrial.checkers import verdict_text
from seatrial.harness.report.summary import (
    NOT_CHECKED,
    CheckerSummary,
    RunSummary,
    one_sentence,
    ordered_checkers,
    plural,
)
from seatrial.history import Json
from seatrial.inputs.terminal import printable, printable_line

STYLES = {"VALID": "green", "INVALID": "red", "UNKNOWN": "yellow", "UNFINISHED": "blue", NOT_CHECKED: "dim"}
GLYPHS = {"VALID": "✓", "INVALID": "✗", "UNKNOWN": "?", "UNFINISHED": "…", NOT_CHECKED: "-"}
ANOMALIES_SHOWN = 5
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
    line.append(f"{progress.elapsed_s:6.1f} / {progress.duration_s:g} s  ", style="bold")
    line.append(f"{phase}  ")
    line.append(f"{progress.ok:,} ok", style="green")
    line.append("  ")
    line.append(f"{progress.fail:,} fail", style="red" if progress.fail else "dim")
    line.append("  ")
    line.append(f"{progress.info:,} info", style="yellow" if progress.info else "dim")
    if progress.leaders:
        line.append(f"  leaders: {printable_line(_leaders(progress.leaders))}", style="cyan")
    for fault in progress.faults:
        line.append(f"  ⚡ {printable_line(fault)}", style="bold magenta")
    return line


def _leaders(leaders: Mapping[str, int | None]) -> str:
    """Format the groups by leader: "1: metadata, kv · 2: log/0 · none: log/1". Shows only counts if there are many."""
    by_node: dict[int | None, list[str]] = {}
    for group, node in leaders.items():
        by_node.setdefault(node, []).append(group)
    ordered = sorted(by_node.items(), key=lambda item: (item[0] is None, item[0] or 0))
    return " · ".join(
        f"{'none' if node is None else node}: "
        + (", ".join(groups) if len(leaders) <= LEADERS_SHOWN else plural(len(groups), "group"))
        for node, groups in ordered
    )


class Console:
    """Prints a run's progress and verdict to a stream, unless `quiet` is set.

    On a terminal, the progress line is redrawn in place. Otherwise it is printed every 5 s of the run and at each new
    phase, so that logs stay readable.
    """

    def __init__(self, stream: TextIO, *, quiet: bool = False) -> None:
        self._rich = rich.console.Console(file=stream, quiet=quiet, highlight=False)
        self._quiet = quiet
        self._live: Live | None = None
        self._phase = ""
        self._printed_s = float("-inf")

    def begin(self, command: str) -> None:
        """Print the replay command first, so that it is known even if the run never ends."""
        self._rich.print(Text.assemble(("replay  ", "dim"), printable(command)), soft_wrap=True)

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
        elif progress.elapsed_s >= self._printed_s + PLAIN_LINE_EVERY_S:
            self._printed_s = progress.elapsed_s
            self._rich.print(line, soft_wrap=True)

    def notice(self, text: str) -> None:
        """Print an event at once."""
        self._rich.print(Text(printable(text), style="yellow"), soft_wrap=True)

    def verdict(self, verdict: Mapping[str, Json]) -> None:
        """Print the summary from the object of verdict.json, including its `report` and `acknowledged` fields."""
        self.close()
        summary = msgspec.convert(verdict, RunSummary, strict=False)
        print_summary(self._rich, summary, report=verdict.get("report"))

    def close(self) -> None:
        """Release the terminal. Safe to call twice."""
        if self._live is not None:
            self._live.stop()
            self._live = None


def print_summary(console: rich.console.Console, summary: RunSummary, *, report: str | None = None) -> None:
    """Print the verdict, its reason, the checkers, the first anomalies, the faults, the replay command and the
    report path.
    """
    style = STYLES.get(summary.validity, "yellow")
    head = Text(f"{GLYPHS.get(summary.validity, '?')} {summary.validity}", style=f"bold {style}")
    parts: list[Text | Table] = [head, Text(printable(one_sentence(summary))), Text()]
    parts.append(_checkers(summary))
    parts += _anomalies(summary)
    for one in summary.documented:
        parts += [Text(), Text(printable(f"documented behavior ({', '.join(one.anomalies)}): {one.statement}"))]
    parts += _client_errors(summary)
    if summary.faults.injected:
        counts = (
            f"{kind} {summary.faults.bit.get(kind, 0)}/{injected}" for kind, injected in summary.faults.injected.items()
        )
        parts += [Text(), Text(printable(f"faults that took effect: {', '.join(counts)}"))]
    parts += _reached(summary)
    console.print(Panel(Group(*parts), border_style=style, title="seatrial", title_align="left"))
    # Print these outside the frame and unwrapped, so that they can be copied.
    if summary.replay:
        console.print(Text.assemble(("replay  ", "dim"), printable(summary.replay)), soft_wrap=True)
    if report is not None:
        console.print(Text.assemble(("report  ", "dim"), printable(report)), soft_wrap=True)


def _reached(summary: RunSummary) -> list[Text]:
    lines = []
    if summary.reached.reactions:
        lines.append(f"faults followed by an election or client errors: {summary.reached.describe_reactions()}")
        lines.append(f"reached: {summary.reached.describe()}")
    if summary.tunables:
        lines.append("tunables: " + ", ".join(f"{name}={value}" for name, value in summary.tunables.items()))
    return [Text(printable(line)) for line in lines]


def _checkers(summary: RunSummary) -> Table:
    table = Table(box=None, show_header=False, padding=(0, 2, 0, 0))
    table.add_column(no_wrap=True)
    for checker in ordered_checkers(summary):
        state = Text(f"{GLYPHS.get(checker.state, '?')} {checker.state}", style=STYLES.get(checker.state, "yellow"))
        table.add_row(state, Text(printable_line(checker.checker)), Text(printable(_remark(checker))))
    return table


def _remark(checker: CheckerSummary) -> str:
    count = verdict_text.anomaly_count(checker.stats, len(checker.anomalies)) if checker.anomalies else 0
    found = plural(count, "anomaly", "anomalies") + " found" if count else ""
    first = "; ".join(filter(None, dict.fromkeys((found, checker.not_checked, checker.brief_reason, checker.coverage))))
    return "\n".join((first, *verdict_text.remarks(checker.stats)))


def _client_errors(summary: RunSummary) -> list[Text | Table]:
    if not summary.client_errors:
        return []
    total = summary.stats.get("operations")
    table = Table(box=None, show_header=False, padding=(0, 0, 0, 2))
    table.add_column(justify="right", no_wrap=True)
    table.add_column(justify="right", no_wrap=True)
    table.add_column(overflow="fold")
    for one in summary.client_errors:
        share = f"{one.count / total:.1%}" if isinstance(total, int) and total else ""
        table.add_row(f"{one.count:,}", share, Text(printable_line(one.error)))
    return [Text(), Text("most common client errors:"), table]


def _anomalies(summary: RunSummary) -> list[Text | Table]:
    found = summary.anomalies
    lines: list[Text | Table] = [Text()] if found else []
    for _, anomaly in found[:ANOMALIES_SHOWN]:
        title = printable_line(verdict_text.title(anomaly.name, anomaly.detail))
        message = "" if "because" in anomaly.detail else f"  {printable(anomaly.message)}"
        lines.append(Text.assemble((title, "bold red"), message))
        lines += [Text(f"  {printable_line(line)}") for line in verdict_text.argument(anomaly.detail)]
    if len(found) > ANOMALIES_SHOWN:
        lines.append(Text(f"and {len(found) - ANOMALIES_SHOWN:,} more in the report", style="dim"))
    return lines
