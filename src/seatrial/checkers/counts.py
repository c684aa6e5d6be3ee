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
    ROUNDS = "rounds"  # rounds that had their faults, their leader and their writes
    ROUNDS_MISSED = "rounds-missed"  # the other planned rounds, by outcome
    PARTICIPANTS = "participants"  # runs in which a node may have been in its cluster, if only as a witness, by node
    MEMBERS = "members"  # runs in which a node served clients or followed their writes, by node
    STATUS_FIELDS = "status-fields"  # values in the nodes' statuses that were compared, by field
    LAST_STATUSES = "last-statuses"  # nodes whose last status still had a field, by field
    ANSWER_FIELDS = "answer-fields"  # values in the answers to declared reads that were compared, by read and field
    ANSWERS_COMPARED = "answers-compared"  # objects that were compared between nodes, by declared read
    ANSWERS_RECALLED = "answers-recalled"  # objects that were compared across a restart, by declared read
    OBJECTS_RECALLED = "objects-recalled"  # changed objects that were compared across any fault
    OBJECTS_ACROSS = "objects-across"  # those objects, by the kind of the fault
    READS_COMPARED = "reads-compared"  # objects that were compared across any fault, by declared read
    STEPS_ACCEPTED = "steps-accepted"  # replays of a recorded step that were accepted, by its operation and line
    STEPS_REFUSED = "steps-refused"  # objects that refused a never accepted step, likewise
    # The following kinds are the evidence of the checklist. An outage stops a minority of the nodes, or cuts it off.
    WRITES = "writes"  # acknowledged writes and declared changes
    WRITES_AFTER_FAULTS = "writes-after-faults"  # those that began after the last fault had ended
    WRITES_MISSED = "writes-missed"  # those during a node's outages, if each outage had one, by node
    WRITES_WITHOUT = "writes-without"  # the same, if they continued into the second half of each outage, by node
    WRITES_AT_HIT_NODES = "writes-at-hit-nodes"  # all writes that a running node got during a fault of it, by node
    WRITES_IN_DOUBT = "writes-in-doubt"  # such writes without a response, whose keys were read later
    MINORITIES_SAFE = "minorities-safe"  # cuts after which every write that the node had acknowledged was read, by node
    RESTARTS = "restarts"  # faults that stopped all nodes
    ANSWERS_AFTER_STOP = "answers-after-stop"  # operations that succeeded after the last stop, if writes preceded it
    STATES_REACHED = "states-reached"  # runs in which a node reached the position or digest of the others, by node
    DIGESTS_AGREED = "digests-agreed"  # runs that a node ended with the digest of the others, by node
    READS_ANSWERED = "reads-answered"  # reads after the first write, if no status shows replication, by node
    WRITES_RETURNED = "writes-returned"  # writes that those reads returned, by node
    WRITES_STORED = "writes-stored"  # writes in the files of a node that has all of them, by node
    MISSED_RETURNED = "missed-returned"  # writes from a node's last outage that it later returned, by node
    MAJORITIES_COMPLETED = "majorities-completed"  # later outages in which writes needed a node of three, by node
    SERVED_ALONE = "served-alone"  # outages in which a node of three served as the only current replica, by node
    MISSED_RETURNED_ALONE = "missed-returned-alone"  # writes that it had missed, and that were read since, by node
    SNAPSHOTS = "snapshots"  # faults that waited for a snapshot, and saw one
    SNAPSHOTS_RECEIVED = "snapshots-received"  # log lines that report one after a node's outage, by node
    TWINS_COMPARED = "twins-compared"  # objects that were compared with a twin after an episode
    LARGE_VALUES_READ = "large-values-read"  # reads that returned a large value whole
    LARGE_VALUES_REFUSED = "large-values-refused"  # runs in which no node accepted or returned a large value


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
        (total(counts, CountKind.ROUNDS), "fault-and-write step", "with a leader and all writes"),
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
