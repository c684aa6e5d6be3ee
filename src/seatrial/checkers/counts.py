"""The counts of how much a run established. They can be added up over runs, and compared between runs."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from enum import StrEnum

import msgspec

from seatrial.checkers.access import DECLARED_CHANGE
from seatrial.text.wording import plural

LISTED_FAULTS_MAX = 4


class CountKind(StrEnum):
    """The things that are counted. The comment on each names its subjects."""

    REQUESTED = "requested"  # operations that were sent, by `Op.f`
    ACKNOWLEDGED = "acknowledged"  # operations that succeeded, by `Op.f`
    FAULTS = "faults"  # faults that took effect, by kind
    CUES = "cues"  # events that triggered a fault, by kind
    CHECKS = "checks"  # final checks that were completed, by name
    READ_AFTER_CRASH = "read-after-crash"  # acknowledged writes that a read returned after a crash
    READ_AFTER_RESTART = "read-after-restart"  # those that a read returned after all nodes had stopped in any way
    FAILOVERS = "failovers"  # changes of leader with acknowledged writes before and after
    PARTICIPANTS = "participants"  # runs in which a node may have been in its cluster, if only as a witness, by node
    MEMBERS = "members"  # runs in which a node served clients or followed their writes, by node
    STATUS_FIELDS = "status-fields"  # values in the nodes' statuses that were compared, by field
    LAST_STATUSES = "last-statuses"  # nodes whose last status still had a field, by field
    ANSWER_FIELDS = "answer-fields"  # values in the answers to declared reads that were compared, by read and field
    ANSWERS_COMPARED = "answers-compared"  # objects that were compared between nodes, by declared read
    ANSWERS_RECALLED = "answers-recalled"  # objects that were compared across a restart, by declared read
    OBJECTS_RECALLED = "objects-recalled"  # changed objects that were compared across any fault
    OBJECTS_ACROSS = "objects-across"  # those objects, by the kind of the fault
    READS_COMPARED = "reads-compared"  # objects that were compared across any fault under edition 0.8, by declared read


class Count(msgspec.Struct, frozen=True, order=True):
    """How often a run established one thing. Its subject is the same in every run of a system."""

    kind: CountKind
    subject: str
    count: int

    @property
    def identity(self) -> tuple[CountKind, str]:
        return self.kind, self.subject


def counted(kind: CountKind, subjects: Iterable[str]) -> list[Count]:
    """Return how often each subject occurs."""
    return [Count(kind, subject, count) for subject, count in Counter(subjects).items()]


def added_up(counts: Iterable[Count]) -> tuple[Count, ...]:
    """Return the sum for each kind and subject, in sorted order and without zeros."""
    sums: Counter[tuple[CountKind, str]] = Counter()
    for one in counts:
        sums[one.identity] += one.count
    return tuple(Count(kind, subject, count) for (kind, subject), count in sorted(sums.items()) if count)


def total(counts: Iterable[Count], kind: CountKind, subject: str | None = None) -> int:
    """Return the sum for one subject of a kind, or for all of its subjects."""
    return sum(one.count for one in counts if one.kind is kind and subject in (None, one.subject))


def _changes(counts: Iterable[Count], kind: CountKind) -> int:
    return total((one for one in counts if one.subject.startswith(DECLARED_CHANGE)), kind)


def _faults(counts: Iterable[Count]) -> str:
    """Return the kinds of fault across which the most objects were compared, as in "kill 240, terminate 120"."""
    objects = Counter({one.subject: one.count for one in counts if one.kind is CountKind.OBJECTS_ACROSS})
    return ", ".join(f"{kind} {count:,}" for kind, count in objects.most_common(LISTED_FAULTS_MAX))


def describe_counts(counts: Sequence[Count]) -> str:
    """Return the few counts that say most about a run or a search, or "" if all of them are zero."""
    figures = [
        (total(counts, CountKind.READ_AFTER_CRASH), "write", "read back after a crash"),
        (total(counts, CountKind.FAILOVERS), "failover", "with writes on both sides"),
        (
            _changes(counts, CountKind.ACKNOWLEDGED),
            "change",
            f"accepted of {_changes(counts, CountKind.REQUESTED):,} sent",
        ),
        (total(counts, CountKind.OBJECTS_RECALLED), "changed object", f"compared across a fault ({_faults(counts)})"),
        (total(counts, CountKind.ANSWERS_COMPARED), "answer", "compared between nodes"),
        (total(counts, CountKind.STATUS_FIELDS, "term"), "term", "compared"),
        (total(counts, CountKind.STATUS_FIELDS, "digest"), "digest", "compared"),
    ]
    return ", ".join(f"{plural(count, noun)} {how}" for count, noun, how in figures if count)
