"""Identifies the cause of a failure by its faults, its held calls and its unusual log lines, and tells its story."""

from __future__ import annotations

import textwrap
from collections.abc import Collection, Sequence
from typing import Final

import msgspec

from seatrial.harness.cluster.logs import COMPLAINT, pattern_of
from seatrial.harness.search.findings import Failure, Harm
from seatrial.harness.search.log_lines import LogLine
from seatrial.harness.search.shrinking import has_storm
from seatrial.history import FaultEvent
from seatrial.text.wording import plural

IDENTIFYING_LINES_MAX: Final = 3  # More unusual lines only show that the passing runs were too few.
STORY_LINES: Final = 8
STORY_WIDTH: Final = 91
STORY_LOG_LINES: Final = 2


class Cause(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The facts that distinguish one bug from another.

    Attributes:
        error: The template of a crash's error line. It identifies the bug by itself.
        faults: The kinds of fault.
        held: The patterns of the calls at which threads were held.
        log: The templates of the log lines that passing runs lack.
        is_minimal: Whether the failure was seen to need each fault and each held call.
        in_storm: Whether a storm showed it. Most of a storm's faults and log lines have nothing to do with a failure.
    """

    harm: Harm
    error: str = ""
    faults: tuple[str, ...] = ()
    held: tuple[str, ...] = ()
    log: tuple[str, ...] = ()
    is_minimal: bool = False
    in_storm: bool = False

    @classmethod
    def of(cls, failure: Failure, routine: Collection[str], *, is_minimal: bool = False) -> Cause:
        """Derive the cause of a failure. `routine` holds the templates of the log lines of passing runs."""
        events = suspected_faults(failure, is_minimal=is_minimal)
        return cls(
            harm=failure.symptom.harm,
            error=failure.symptom.error,
            faults=tuple(sorted({event.fault for event in events})),
            held=tuple(sorted({pattern_of(event.held_call) for event in events if event.held_call})),
            log=tuple(template for template in failure.lines if template not in routine),
            is_minimal=is_minimal,
            in_storm=has_storm(failure.rounds[-1:]),
        )

    @property
    def has_telling_lines(self) -> bool:
        """Whether the failure has unusual log lines, and few enough of them to identify a bug."""
        return 0 < len(self.log) <= IDENTIFYING_LINES_MAX

    def explains(self, other: Cause) -> bool:
        """Return whether another failure, even one that is not shrunk, evidently has this cause.

        The best available evidence decides: an error message, or else a few unusual log lines, or else the faults.
        """
        if self.harm is not other.harm:
            return False
        if self.error or other.error:
            return self.error == other.error
        is_identified_by_log, other_is_identified_by_log = self.has_telling_lines, other.has_telling_lines
        if not is_identified_by_log:
            return not other_is_identified_by_log and self._explains_by_faults(other)
        other_has_first_line = self.log[0] in other.log
        if other_is_identified_by_log:
            return other_has_first_line
        # Among many unusual lines, that one may occur by coincidence, so the faults must match too.
        return other_has_first_line and set(self.faults) <= set(other.faults)

    def _explains_by_faults(self, other: Cause) -> bool:
        """Return whether the other failure has the faults of this cause."""
        if self.in_storm and other.in_storm:  # The other storm may have further faults that do not matter.
            return set(self.faults) <= set(other.faults)
        if self.is_minimal and other.is_minimal:
            # Shrinking has shown that both failures need the calls at which threads were held, so those count too.
            return self.faults == other.faults and self.held == other.held
        return self.faults == other.faults

    def contradicts(self, other: Cause) -> bool:
        """Return whether the harm, the error message or the unusual log lines show that the two causes differ."""
        if self.harm != other.harm or self.error != other.error:
            return True
        if self.error:  # The same error message identifies the same bug, whatever else was logged.
            return False
        both_are_identified_by_log = self.has_telling_lines and other.has_telling_lines
        return both_are_identified_by_log and set(self.log).isdisjoint(other.log)

    def resembles(self, other: Cause) -> bool:
        """Return whether two failures that cannot be shrunk further should be reported as one finding."""
        if self.explains(other) or other.explains(self):
            return True
        if self.contradicts(other):
            return False
        if self.in_storm and other.in_storm:  # Most faults of a storm are irrelevant, so they are not compared.
            return True
        if self.is_minimal and other.is_minimal:
            return (self.faults, self.held) == (other.faults, other.held)
        # A failure that is not minimal may include faults that it does not need.
        return set(self.faults) <= set(other.faults) or set(other.faults) <= set(self.faults)


def suspected_faults(failure: Failure, *, is_minimal: bool) -> list[FaultEvent]:
    """Return all faults of a minimal failure, and otherwise those of the round that showed it."""
    rounds = failure.events if is_minimal else failure.events[-1:]
    return [event for events in rounds for event in events if event.targets]  # A storm itself has no targets.


def story_of(failure: Failure, routine: Collection[str], *, is_minimal: bool) -> list[str]:
    """Describe a failure by its faults in order, its unusual log lines, the anomaly and the anomaly's explanation.

    The description fills at most `STORY_LINES` lines. `routine` holds the templates of the log lines of passing runs.
    """
    conclusions = [_wrapped(text) for text in (failure.symptom.message, failure.explanation) if text]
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
    faults_of_all_rounds = suspected_faults(failure, is_minimal=True)
    shown = _most_relevant(suspected, failure, count=STORY_LINES)
    omitted = len(faults_of_all_rounds) - len(shown)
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
    write_times_ns = [symptom.written_ns for symptom in failure.symptoms if symptom.written_ns is not None]
    if not write_times_ns:
        return latest_first
    first_write_ns = min(write_times_ns)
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
    if failure.symptom.harm is Harm.CRASH:
        lines = _without_trace(lines, failure.symptom.message)
    lines = [line for line in lines if line.text not in failure.symptom.message]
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
