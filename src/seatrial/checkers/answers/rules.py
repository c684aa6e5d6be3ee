"""Finds the differences in a pair of replies: between two nodes, between two moments, or below a counter's peak.

Each function yields mismatches. A mismatch is not yet an anomaly, because it may have an excuse, a node may be catching
up, and an object may expire. `pairs` decides which of these functions apply.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from copy import copy
from dataclasses import dataclass, field, replace
from itertools import combinations
from typing import Final, NamedTuple, TypeAlias

from seatrial.checkers.answers.fields import ELEMENTS, WHOLE, Answer, field_of, is_rearrangement, is_within
from seatrial.checkers.answers.habits import EXISTENCE, Habits, is_among, listed
from seatrial.checkers.answers.log import Change, Failure, Peak, Question, Reading, Reply, Role
from seatrial.checkers.answers.sequences import ChangeSequence, Severity
from seatrial.checkers.problems import Signature
from seatrial.history import Json

DIFFERENT_ANSWERS: Final = "different-answers"
UNREPLICATED_CHANGE: Final = "unreplicated-change"
ANSWER_CHANGED: Final = "answer-changed"
UNREADABLE: Final = "unreadable-object"
UNSTABLE_ANSWER: Final = "unstable-answer"
LIST_REARRANGED: Final = "list-rearranged"
FIELDS_MAX: Final = 8  # If more fields differ at once, they share one signature.
_KEY: Final = re.compile(r"(?<![a-z])n\d+")
Names: TypeAlias = Counter[tuple[str, str]]  # how often an answer names each object, by path and key


class Replies:
    """The replies of one reading. `position` is that of its survey in the log.

    Attributes:
        time_ns, ended_ns: The times between which the nodes gave them.
        answers: One answer for each node that served the read itself.
        errors: The reply of each node that refused the read, or closed the connection.
        late: The reply of each node that ran out of time.
    """

    def __init__(self, reading: Reading, position: int) -> None:
        self.question, self.time_ns, self.position = reading.question, reading.time_ns, position
        self.ended_ns = reading.time_ns + reading.lasted_ns
        self.errors: dict[int | None, Reply] = {}
        self.late: dict[int | None, Reply] = {}
        by_node = {}
        for reply in reading.replies:
            answer = Answer(reply.value, self.question.key, time_ns=self.time_ns)
            for node in reply.nodes:
                if reply.failure is None:
                    server = reply.served_by or node
                    by_node[server] = answer.of_node(server)
                elif reply.failure in (Failure.TIMED_OUT, Failure.NOT_ASKED):
                    self.late[node] = reply
                else:
                    self.errors[node] = reply
        self.answers = list(by_node.values())

    @property
    def failures(self) -> dict[int | None, Reply]:
        return self.late | self.errors

    def has_more_than(self, older: Replies, habits: Habits) -> bool:
        """Return whether a node has gained the object, or any values in it. An expiry does not do that."""
        before = {answer.node: answer for answer in older.answers if habits.exists(answer)}
        return any(
            one.node not in before or any(one.filled(path) > before[one.node].filled(path) for path in one.fields)
            for one in filter(habits.exists, self.answers)
        )

    def has_majority_kept(self, older: Replies, paths: Collection[str]) -> bool:
        """Return whether most nodes have the values that they had at these paths, so that the others have caught up."""
        pairs = older.by_node_with(self)
        kept = sum(all(before.without_key(at) == after.without_key(at) for at in paths) for before, after in pairs)
        return kept > len(pairs) / 2

    def showing(self, part_of: Callable[[Json], Json]) -> Replies:
        """Return the same replies with only a part of each answer."""
        replies = copy(self)
        replies.answers = [replace(answer, value=part_of(answer.value)) for answer in self.answers]
        return replies

    def by_node_with(self, newer: Replies) -> list[tuple[Answer, Answer]]:
        """Return the older and the newer answer of each node that has given both."""
        before = {answer.node: answer for answer in self.answers}
        return [(before[answer.node], answer) for answer in newer.answers if answer.node in before]


class TwinEvidence(NamedTuple):
    """The number of an object's twins, and that of its changes with an uncertain effect."""

    twins: int
    uncertain: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Mismatch:
    """A reply that contradicts an answer of another node, or an earlier one.

    Attributes:
        expected: The answer that is contradicted.
        actual: The answer that contradicts it, or None if that is an error.
        differences: Text such as "4 and 1" for each path at which the two differ.
        errors: The errors that contradict it, by node.
        may_be_lag: Whether it must last for a survey's patience to count.
        may_be_expiry: Whether it counts only if a twin of the object does not change in the same way by itself.
        is_counter: Whether `expected` is the peak of a declared counter.
        is_beyond_expiry: Whether the object may expire, but its twins kept this at the same age.
        since: The position of the survey that gave `expected`, if that is an earlier answer.
        named: The objects that a read without a key has lost, gained or moved. They may expire, and so are read again.
        twins: Is set if `expected` is the answer of a twin.
    """

    signature: Signature
    replies: Replies
    expected: Answer
    actual: Answer | None = None
    differences: Mapping[str, str] = field(default_factory=dict)
    errors: Mapping[int | None, Reply] = field(default_factory=dict)
    may_be_lag: bool = True
    may_be_expiry: bool = False
    since: int = 0
    named: Sequence[str] = ()
    is_counter: bool = False
    is_beyond_expiry: bool = False
    twins: TwinEvidence | None = None

    @property
    def question(self) -> Question:
        return self.replies.question

    @property
    def depends_on_leader(self) -> bool:
        """Whether it is harmless if the nodes that decline the read are followers, which is not known."""
        roles = {reply.role for reply in self.errors.values()}
        return roles == {Role.UNKNOWN} and bool(self.replies.answers)

    @property
    def observed(self) -> Mapping[str, str]:
        """Its differences, or else its first error."""
        return self.differences or {WHOLE: f"an answer and {next(iter(self.errors.values())).error}"}


class Finding(NamedTuple):
    """A mismatch that counts, the time for which it was seen, and the changes that its object had received.

    It `is_imitable` if the object had met only these changes, and then the faults of one episode.
    """

    mismatch: Mismatch
    lasted_ns: int
    changes: Sequence[Change]
    sequence: ChangeSequence | None
    episodes: int  # that had begun
    severity: Severity
    is_imitable: bool = False


def between_nodes(replies: Replies, habits: Habits) -> Iterator[Mismatch]:
    """Yield the differences between nodes. Those of a sort that occurred before any fault have their own name."""
    for one, other in combinations(replies.answers, 2):
        found = habits.compare(one, other)
        by_anomaly: defaultdict[str, dict[str, str]] = defaultdict(dict)
        for path, text in found.items():
            by_anomaly[_anomaly_at(EXISTENCE if EXISTENCE in found else path, habits)][path] = text
        for name, paths in by_anomaly.items():
            whole = Mismatch(
                signature=_signature(name, replies, is_gone=EXISTENCE in paths),
                replies=replies,
                expected=one,
                actual=other,
                differences=paths,
                may_be_expiry=name == UNSTABLE_ANSWER,
            )
            yield from (_unless_rearranged(part, habits.is_ignored) for part in _by_field(whole))


def _anomaly_at(path: str, habits: Habits) -> str:
    if path in habits.fluctuating:
        return UNSTABLE_ANSWER
    return UNREPLICATED_CHANGE if is_within(path, habits.divergent) else DIFFERENT_ANSWERS


def _by_field(mismatch: Mismatch) -> list[Mismatch]:
    """Give each field its own signature, so that accepting a harmless difference hides no other."""
    if EXISTENCE in mismatch.differences:  # It explains the other paths.
        return [mismatch]
    by_field: dict[str, dict[str, str]] = {}
    for path, text in mismatch.differences.items():
        by_field.setdefault(field_of(path), {})[path] = text
    if len(by_field) > FIELDS_MAX:
        by_field = {"*": dict(mismatch.differences)}
    anomaly, read = mismatch.signature.anomaly, mismatch.question.read
    return [
        replace(mismatch, signature=Signature(anomaly, f"{read}: {name}"), differences=paths)
        for name, paths in by_field.items()
    ]


def is_broken(mismatch: Mismatch, habits: Habits) -> bool:
    """Return whether a node fails at a read in a way that no standby explains."""
    if mismatch.signature.anomaly != UNREADABLE or habits.excuses_refusal({}):
        return False
    return any(reply.is_broken for reply in mismatch.errors.values())


def _unless_rearranged(mismatch: Mismatch, is_ignored: Callable[[str], bool]) -> Mismatch:
    """Give a milder name to the mismatch of one field if a sound system could have rearranged its list in that way."""
    if mismatch.actual is None or mismatch.signature.anomaly not in (DIFFERENT_ANSWERS, ANSWER_CHANGED):
        return mismatch
    for path in mismatch.differences:
        if not path.endswith(ELEMENTS):
            return mismatch
        answers = mismatch.expected, mismatch.actual
        if not is_rearrangement(*answers, field_of(path), is_ignored):
            return mismatch
    return replace(mismatch, signature=Signature(LIST_REARRANGED, mismatch.signature.error))


def over_time(replies: Replies, earlier: Replies, habits: Habits, volatile: Collection[str] = ()) -> Iterator[Mismatch]:
    """Yield the fields on which the nodes agreed, and in which each of them now gives another answer."""
    expected, *others = earlier.answers
    disputed = {path for other in others for path in habits.compare(expected, other)}
    if EXISTENCE in disputed or not replies.answers:
        return

    def is_ignored(path: str) -> bool:
        return path in habits.fluctuating or habits.is_ignored_over_time(path, volatile)

    first, *rest = (habits.compare(expected, answer, is_ignored) for answer in replies.answers)
    paths = set(first).intersection(*rest) - disputed
    if not paths:
        return
    actual = replies.answers[0]
    whole = Mismatch(
        signature=_signature(ANSWER_CHANGED, replies, is_gone=not habits.exists(actual)),
        replies=replies,
        expected=expected,
        actual=actual,
        differences={path: text for path, text in first.items() if path in paths},
        may_be_lag=False,  # The question is asked again after the experiment with twins.
        may_be_expiry=True,
        since=earlier.position,
    )
    yield from (_unless_rearranged(part, is_ignored) for part in _by_field(whole))


def changed_fields(replies: Replies, before: Answer, after: Answer, paths: Mapping[str, str]) -> list[Mismatch]:
    """Return a mismatch for each field in which one of these replies differs from an earlier answer."""
    signature = _signature(ANSWER_CHANGED, replies)
    whole = Mismatch(signature=signature, replies=replies, expected=before, actual=after, may_be_lag=False)
    return _by_field(replace(whole, differences=paths))


def of_named_objects(
    replies: Replies,
    earlier: Replies,
    names_in: Callable[[Answer], Names],
    steady: Mapping[str, bool],
    volatile: Mapping[str, Collection[str]],
    name_of: Callable[[str], str] = str,
) -> Iterator[Mismatch]:
    """Yield the differences in the objects that a read without a key names, although some objects are not steady.

    The answer may be one page of a list, so each of those objects can push another one out of it, or pull one in.
    `volatile` has the fields that a restart may discard, for the objects that are steady apart from those.
    """
    if not replies.answers:
        return
    names = _within_lists([names_in(answer) for answer in (*earlier.answers, *replies.answers)])
    before, after = names[: len(earlier.answers)], names[len(earlier.answers) :]
    if any(one != some[0] for some in (before, after) for one in some):  # The nodes disagree.
        return
    lost, gained, kept = before[0] - after[0], after[0] - before[0], before[0] & after[0]

    def unexplained(moved: Names, opposite: Names) -> list[tuple[str, str]]:
        own = [(path, key) for path, key in moved if steady.get(key) and (path, key) not in kept]
        return own if len(own) > sum(count for (_, key), count in opposite.items() if not steady.get(key)) else []

    lost_names, gained_names = unexplained(lost, gained), unexplained(gained, lost)
    unnamed = volatile.keys() - {key for _, key in after[0]}
    dropped = [(path, key) for path, key in lost if key in unnamed and not is_among(path, volatile[key])]
    if len(dropped) > gained.total():
        lost_names += dropped
    found = {}
    for path in dict.fromkeys(path for path, _ in (*lost_names, *gained_names)):
        sides = ([name_of(key) for at, key in some if at == path] for some in (lost_names, gained_names))
        found[path] = " and ".join(listed(side) or "absent" for side in sides)
    for mismatch in changed_fields(replies, earlier.answers[0], replies.answers[0], found):
        yield replace(mismatch, may_be_expiry=True, since=earlier.position)


def _within_lists(names: Sequence[Names]) -> list[Names]:
    """Omit each field that names a single object, such as a cursor. A change of any other object can move it."""
    objects = (Counter(path for path, _ in some) for some in names)
    lists = {path for by_path in objects for path, count in by_path.items() if count > 1 or "*" in path}
    return [Counter({(path, key): count for (path, key), count in some.items() if path in lists}) for some in names]


def keys_in(answer: Answer, habits: Habits, keys: Collection[str]) -> Names:
    """Count how often an answer names each of the objects with these keys, and at which paths.

    Both {"tables": ["n2"]} and {"tables": {"n2": 7}} name the object n2 at the path `tables.*`.
    """
    names: Names = Counter()
    for path, values in answer.fields.items():
        if not habits.is_ignored_over_time(path):
            path = path.replace("{key}", answer.key)
            named = (key for text in (path, *values) for key in _KEY.findall(text) if key in keys)
            names.update((_KEY.sub("*", path), key) for key in named)
    return names


def fallen_counters(replies: Replies, peaks: Sequence[Peak]) -> Iterator[Mismatch]:
    """Yield the counters that are below their peaks. Unlike a whole answer, those outlast an interrupted change."""
    for peak in peaks:
        for answer in replies.answers:
            value = answer.counter(peak.path)
            if value is not None and value >= peak.value:
                continue
            is_gone = peak.path not in answer.fields
            signature = _signature(ANSWER_CHANGED, replies, is_gone=is_gone)
            fallen = Mismatch(
                signature=signature,
                replies=replies,
                expected=Answer({peak.path: peak.value}, peak.key, None, peak.time_ns),
                actual=answer,
                differences={peak.path: f"{peak.value} and {'absent' if value is None else value}"},
                may_be_expiry=True,
                is_counter=True,
            )
            yield from [fallen] if is_gone else _by_field(fallen)


def failed_reads(replies: Replies, earlier: Replies | None, habits: Habits) -> Iterator[Mismatch]:
    """Yield the errors of nodes that should be able to answer. `earlier` is a reading since the last change."""
    if not replies.errors:
        return
    if replies.answers:
        errors, must_all_answer = replies.errors, not habits.excuses_refusal({})
        broken = {node: one for node, one in errors.items() if one.is_broken and one.failure is Failure.REFUSED}
        # If only some nodes answered before, the leader or the owner of the object may have changed.
        if earlier is not None and not earlier.failures:
            signature, expected = _signature(UNREADABLE, replies), earlier.answers[0]
        elif broken and must_all_answer:  # A node may decline a read that it has never served, but not fail at it.
            signature, expected, errors = _signature(UNREADABLE, replies), replies.answers[0], broken
        elif habits.is_served_by_all and must_all_answer:
            signature, expected = refusal_by_one_node(replies.question.read), replies.answers[0]
        else:
            return
        yield Mismatch(signature=signature, replies=replies, expected=expected, errors=errors)
    elif earlier is not None and not replies.late:
        is_gone = habits.missing is None  # This read fails for every missing object.
        yield Mismatch(
            signature=_signature(ANSWER_CHANGED if is_gone else UNREADABLE, replies, is_gone=is_gone),
            replies=replies,
            expected=earlier.answers[0],
            errors=replies.errors,
            may_be_expiry=habits.declared.has_key,
        )


def refusal_by_one_node(read: str) -> Signature:
    """Return the signature of a node that refuses a read which others answer, although that proves no damage."""
    return Signature(UNREPLICATED_CHANGE, f"{read} fails")


def _signature(anomaly: str, replies: Replies, *, is_gone: bool = False) -> Signature:
    """Return a signature that tells a lost object from a wrong value, because those are different problems."""
    read = replies.question.read
    return Signature(anomaly, f"{read} is gone" if is_gone else read)
