"""Turns a run's observations into the lines that would declare them in the system's file.

Invariant: a line never removes a response's status, or a field that the client wrote, from the comparison.
"""

from __future__ import annotations

import json
import math
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from seatrial.checkers.answers.comparison import Comparison
from seatrial.checkers.answers.fields import ORDER, WHOLE, describe_differences, for_any_id
from seatrial.checkers.answers.habits import Habit, Habits, Reason, listed
from seatrial.checkers.answers.http_fields import header_at, is_status
from seatrial.checkers.answers.log import Declaration
from seatrial.checkers.answers.recurrences import is_excusable
from seatrial.checkers.answers.rules import Mismatch
from seatrial.checkers.answers.written import strings_sent_by

_BARE_KEY: Final = re.compile(r"[\w-]+", re.ASCII)
_INCOMPARABLE: Final = (
    "it cannot be compared across a restart, because no list of keys or ids was recognized in its answer, "
    "and some objects may expire or have a change in doubt"
)


class Proposal(NamedTuple):
    """One exception. `value` is a path to add to the list `word`, or else the new value of `word`."""

    operation: str
    word: str
    value: str | int | bool
    evidence: str


class Line(NamedTuple):
    """A key of an operation's declaration, with its whole new value as TOML, and the evidence for each new part."""

    operation: str
    word: str
    value: str
    evidence: list[str]

    def __str__(self) -> str:
        name = self.operation if _BARE_KEY.fullmatch(self.operation) else json.dumps(self.operation)
        return f"[operations.{name}] {self.word} = {self.value}"


def lines_of(proposals: Iterable[Proposal], declared: Mapping[str, Declaration]) -> list[Line]:
    """Return a line for each operation and word. It keeps the paths that are declared already."""
    grouped: dict[tuple[str, str], dict[str | int | bool, str]] = {}
    for one in proposals:
        grouped.setdefault((one.operation, one.word), {}).setdefault(one.value, one.evidence)
    lines = []
    for (operation, word), values in sorted(grouped.items()):
        present = getattr(declared[operation], word)
        if isinstance(present, tuple):
            value: object = list(dict.fromkeys([*present, *sorted(values)]))
            evidence = list(dict.fromkeys(values.values()))
        else:
            value, evidence = max(values), [values[max(values)]]
        lines.append(Line(operation, word, json.dumps(value, ensure_ascii=False), evidence))
    return lines


def all_lines(comparison: Comparison) -> list[Line]:
    """Return the lines for a run's habits, and for those of its findings that a sound system could have."""
    found = [*for_habits(comparison), *_for_queue(comparison)]
    found += (Proposal(read, "volatile", "*", _INCOMPARABLE) for read in comparison.pairs.listings.incomparable())
    for mismatch in (one.mismatch for one in comparison.decisions.findings()):
        when = "between nodes" if mismatch.may_be_lag else "after a restart"
        proposals = for_mismatch(mismatch, comparison)
        found += (one._replace(evidence=f"{one.evidence} {when}, which may be a bug") for one in proposals)
    return lines_of(found, comparison.settings.declared)


def reads_lacking_time(comparison: Comparison) -> list[str]:
    """Return the reads that need `settles_within`, because a change was answered with 202."""
    reads = comparison.settings.durable_reads if comparison.objects.queued_operations else ()
    return [read.name for read in reads if not read.settles_within]


def describe_queued(operations: Iterable[str]) -> str:
    return f"the status 202 was returned for {listed(set(operations))}"


def _for_queue(comparison: Comparison) -> Iterator[Proposal]:
    """Yield the longest time that any read has needed to show a change, for each read that must declare one."""
    arrivals = filter(None, (habits.slowest_arrival for habits in comparison.habits.values()))
    seconds = max((one.seconds for one in arrivals), default=0)
    seen = f"a change took up to {seconds:.1f} s to show" if seconds else "no change was seen to show late"
    evidence = f"{describe_queued(comparison.objects.queued_operations)}, and {seen}; allow more if it can take longer"
    for read in reads_lacking_time(comparison):
        yield Proposal(read, "settles_within", max(1, math.ceil(seconds)), evidence)


def for_habits(comparison: Comparison) -> Iterator[Proposal]:
    """Yield the exceptions for the differences that no fault can explain.

    Two objects need not have equal ids or times, so a difference between twins needs no exception.
    """
    mismatches = [one.mismatch for one in comparison.decisions.findings()]
    for name, habits in comparison.habits.items():
        damaged = {path for one in mismatches if one.question.read == name for path in one.differences}
        garbled = set(filter(habits.is_written, damaged))
        for reason in (one for one in Reason if one not in (Reason.EXPIRES, Reason.SETTLES)):
            for habit in (one for one in habits.learned[reason].values() if one.path not in garbled):
                yield from _for_field(habit, habits)
        slowest = None if name in reads_lacking_time(comparison) else habits.slowest_arrival
        if slowest and slowest.path not in garbled:
            yield Proposal(name, "settles_within", math.ceil(habits.settling_ns / 1e9), slowest.evidence)
    yield from _for_expiry(comparison)


def _for_field(habit: Habit, habits: Habits) -> Iterator[Proposal]:
    """Yield the exception for one habit, unless it is declared already."""
    if habits.is_declared_ignored(habit.path):
        return
    is_sent = habits.is_written(habit.path) or habits.is_echoed(habit.path)
    if is_sent or is_status(habit.path):  # It has merely arrived late, or else the run also has a finding.
        seconds = math.floor(habits.declared.settles_within) + 1
        yield Proposal(habits.declared.name, "settles_within", seconds, habit.evidence)
    else:
        yield _for_path(habits.declared.name, habit.path, habit.evidence)


def _for_path(operation: str, path: str, evidence: str) -> Proposal:
    """Return the exception that leaves out a field, a header or an order."""
    if header := header_at(path):
        return Proposal(operation, "ignore", header, evidence)
    path = for_any_id(path)
    if path.endswith(ORDER):
        return Proposal(operation, "unordered", path.removesuffix(ORDER) or WHOLE, evidence)
    return Proposal(operation, "ignore", path, evidence)


def _for_expiry(comparison: Comparison) -> Iterator[Proposal]:
    """Blame the changes after which the greatest share of the watched objects expired, until all are explained."""
    marked = {name for name, one in comparison.settings.declared.items() if one.expires}
    learned = (one for habits in comparison.habits.values() for one in habits.learned[Reason.EXPIRES].values())
    expired = [one for one in learned if marked.isdisjoint(one.changes)]
    watched = Counter(name for key in comparison.learner.watched for name in comparison.objects.operations(key))
    gone = (key for key, has_expired in comparison.learner.watched.items() if has_expired)
    lost = Counter(name for key in gone for name in comparison.objects.operations(key))
    order = list(comparison.settings.declared)
    while candidates := {name for habit in expired for name in habit.changes}:
        blamed = max(candidates, key=lambda name: (lost[name] / watched[name], lost[name], order.index(name)))
        yield Proposal(blamed, "expires", True, next(one.evidence for one in expired if blamed in one.changes))
        expired = [habit for habit in expired if blamed not in habit.changes]


def for_mismatch(mismatch: Mismatch, comparison: Comparison) -> list[Proposal]:
    """Return the exceptions that would excuse a finding. There are none if data seems to be lost or wrong."""
    operation, paths = mismatch.question.read, mismatch.differences
    if not is_excusable(mismatch, comparison.habits.get(operation)):
        return []
    earlier = {text for path in paths for text in mismatch.expected.fields.get(path, ())}
    if any(earlier & strings_sent_by(change) for change in comparison.objects.changes(mismatch.question.key)):
        return []
    return [_for_path(operation, path, describe_differences({path: text})) for path, text in paths.items()]
