"""Tells the story of a failure: its faults, its unusual log lines and its problem."""

from __future__ import annotations

import textwrap
from collections.abc import Collection, Sequence
from typing import Final

from seatrial.checkers.problems import Harm
from seatrial.harness.cluster.logs import COMPLAINT
from seatrial.harness.search.findings import Failure
from seatrial.harness.search.log_lines import LogLine
from seatrial.history import FaultEvent
from seatrial.text.wording import plural

STORY_LINES: Final = 8
STORY_WIDTH: Final = 91
STORY_LOG_LINES: Final = 2


def suspected_faults(failure: Failure, *, is_minimal: bool) -> list[FaultEvent]:
    """Return all faults of a minimal failure, and otherwise those of the episode that showed it."""
    episodes = failure.events if is_minimal else failure.events[-1:]
    return [event for events in episodes for event in events if event.targets]  # A storm itself has no targets.


def story_of(failure: Failure, routine: Collection[str], *, is_minimal: bool) -> list[str]:
    """Describe a failure by its faults in order, its unusual log lines, the anomaly and the anomaly's explanation.

    The description fills at most `STORY_LINES` lines. `routine` holds the templates of the log lines of passing runs.
    """
    conclusions = [_wrapped(text) for text in (failure.problem.describe(), failure.explanation) if text]
    free_lines = STORY_LINES - sum(len(lines) for lines in conclusions)
    suspected = suspected_faults(failure, is_minimal=is_minimal)
    lines_wanted_for_faults = len(_steps_of_all(_most_relevant(suspected, failure, count=STORY_LINES)))
    # The log gets the space that the faults leave, but at least one line.
    log_lines_max = max(1, min(STORY_LOG_LINES, free_lines - lines_wanted_for_faults))
    log_lines = [f"node {line.node} logs: {line.text}" for line in _unusual_lines(failure, routine)[:log_lines_max]]
    fault_lines = _fault_lines_that_fit(suspected, failure, lines_max=free_lines - len(log_lines))
    story = [_shortened(line) for line in fault_lines + log_lines]
    return story + [" ".join(lines) for lines in conclusions]


def _fault_lines_that_fit(suspected: Sequence[FaultEvent], failure: Failure, lines_max: int) -> list[str]:
    """Describe as many of the most relevant faults as fit into `lines_max` lines. The others are only counted."""
    faults_of_all_episodes = suspected_faults(failure, is_minimal=True)
    shown = _most_relevant(suspected, failure, count=STORY_LINES)
    omitted = len(faults_of_all_episodes) - len(shown)
    while len(_fault_lines(shown, omitted)) > lines_max:
        shown = _most_relevant(suspected, failure, count=len(shown) - 1)
        omitted += 1
    return _fault_lines(shown, omitted)


def _fault_lines(shown: Sequence[FaultEvent], omitted: int) -> list[str]:
    """Return a line with the number of omitted faults, if there are any, and then the lines of the shown ones."""
    if not omitted:
        return _steps_of_all(shown)
    return [f"({plural(omitted, 'other fault')})", *_steps_of_all(shown)]


def _steps_of_all(events: Sequence[FaultEvent]) -> list[str]:
    return [step for event in events for step in _steps(event)]


def _most_relevant(events: Sequence[FaultEvent], failure: Failure, count: int) -> list[FaultEvent]:
    """Return the `count` faults that explain a failure best, in the order of time.

    Faults that held a thread at a call are preferred, then one fault of each kind, and then those nearest in time to
    the damaged write.
    """
    nearest_first = _indexes_by_nearness(events, failure)
    nearest_of_kind: dict[str, int] = {}
    for index in nearest_first:
        nearest_of_kind.setdefault(events[index].fault, index)

    def importance(index: int) -> tuple[bool, bool]:
        holds_a_call = bool(events[index].held_call)
        represents_its_kind = index in nearest_of_kind.values()
        return holds_a_call, represents_its_kind

    best_first = sorted(nearest_first, key=importance, reverse=True)  # Among equals, the nearest stays first.
    return [events[index] for index in sorted(best_first[:count])]


def _indexes_by_nearness(events: Sequence[FaultEvent], failure: Failure) -> list[int]:
    """Return the events' indexes, the nearest in time to the first damaged write first, or else the latest first."""
    latest_first = list(reversed(range(len(events))))
    first_write_ns = failure.problem.written_ns
    if first_write_ns is None:
        return latest_first
    return sorted(latest_first, key=lambda index: abs(events[index].time_ns - first_write_ns))


def _steps(event: FaultEvent) -> list[str]:
    """Return the lines of a story that describe one fault and its trigger."""
    if event.held_call:
        return [f"a thread of node {event.held_node} is held at {event.held_call}", event.description]
    trigger = (event.evidence or {}).get("trigger")
    return [f"{event.description}, after {trigger}" if trigger else event.description]


def _unusual_lines(failure: Failure, routine: Collection[str]) -> list[LogLine]:
    """Return the lines that passing runs lack and that the anomaly does not quote, the errors first."""
    lines = [line for template, line in failure.lines.items() if template not in routine]
    if failure.problem.signature.harm is Harm.CRASH:
        lines = _without_trace(lines, failure.problem.message)
    lines = [line for line in lines if line.text not in failure.problem.message]
    errors = [line for line in lines if COMPLAINT.search(line.text)]
    others = [line for line in lines if not COMPLAINT.search(line.text)]
    return errors + others


def _without_trace(lines: Sequence[LogLine], crash_message: str) -> list[LogLine]:
    """Omit the lines that a node logged after the error that `crash_message` quotes. They are its stack trace."""
    crashed_nodes: set[str] = set()
    kept = []
    for line in lines:
        if line.node not in crashed_nodes:
            kept.append(line)
        if crash_message.endswith(line.text):
            crashed_nodes.add(line.node)
    return kept


def _shortened(text: str) -> str:
    text = " ".join(text.split())
    return text if len(text) <= STORY_WIDTH else f"{text[: STORY_WIDTH - 1]}…"


def story_lines(story: Sequence[str]) -> list[str]:
    """Return a story as the console shows it."""
    return [line for step in story for line in _wrapped(step)]


def _wrapped(text: str) -> list[str]:
    return textwrap.wrap(" ".join(text.split()), STORY_WIDTH, max_lines=2, placeholder=" …", break_on_hyphens=False)
