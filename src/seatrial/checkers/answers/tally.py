"""Counts what the checks of answers have compared, and remembers the reads that got no answer."""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from itertools import accumulate
from typing import Final, NamedTuple

from seatrial.checkers.answers.fields import BLANK, Answer, is_within, without_ids
from seatrial.checkers.answers.habits import Habits, not_compared
from seatrial.checkers.answers.http_fields import HTTP_STATUS, header_at
from seatrial.checkers.answers.log import Failure, Peak, Question, Reading
from seatrial.checkers.answers.rules import Replies
from seatrial.checkers.counts import Count, CountKind
from seatrial.checkers.problems import Omission

EMPTY: Final = frozenset({"null", '""', "[]", "{}"})  # A field that is always empty has not been tested.


class Span(NamedTuple):
    """The times of two answers about an object with some state that were compared with each other."""

    question: Question
    begin_ns: int
    end_ns: int


class SeenFields:
    """The fields of the answers that later ones had to equal, and of those about objects that met no fault.

    A field that was always empty may have held data that no read had shown yet, and that a fault destroyed unseen.
    """

    def __init__(self) -> None:
        # The next three are by the name of the read.
        self._paths: defaultdict[str, set[str]] = defaultdict(set)
        self._filled: defaultdict[str, set[str]] = defaultdict(set)
        self._first: dict[str, Answer] = {}
        self._have_objects_differed = False

    def add(self, answer: Answer, habits: Habits) -> None:
        if not habits.exists(answer):
            return
        read = habits.declared.name
        self._paths[read].update(answer.fields)
        self._filled[read].update(path for path, values in answer.fields.items() if not BLANK.issuperset(values))
        if habits.declared.has_key and not self._have_objects_differed:
            first = self._first.setdefault(read, answer)
            paths = first.fields.keys() | answer.fields.keys()
            unequal = (path for path in paths if first.without_key(path) != answer.without_key(path))
            self._have_objects_differed = not all(map(habits.is_ignored_over_time, unequal))

    def may_lack_data(self, habits: Habits) -> bool:
        """Return whether all objects have had the same answers, or a field of this read was always empty or 0."""
        read = habits.declared.name
        if read in self._first and not self._have_objects_differed:
            return True
        filled = self._filled[read]
        blank = (path for path in self._paths[read] - filled if not habits.is_ignored_over_time(path))
        return any(not any(is_within(other, [path]) for other in filled) for path in blank)


class Tally:
    """The totals of one run.

    Attributes:
        compared, recalled: The numbers of comparisons between nodes, and with earlier answers.
    """

    def __init__(self) -> None:
        self.compared = self.recalled = 0
        self.seen = SeenFields()
        self._between_nodes: set[Question] = set()
        self._spans: list[Span] = []
        self._keys: set[str] = set()
        # The others are by the name of the read.
        self._values: defaultdict[str, Counter[str]] = defaultdict(Counter)
        self._errors: defaultdict[str, dict[int | None, str]] = defaultdict(dict)
        self._last_error: dict[str, str] = {}
        self._answered: set[str] = set()
        self._working: defaultdict[str, set[int | None]] = defaultdict(set)  # the nodes that answered or declined it
        self._broken: defaultdict[str, dict[int | None, str]] = defaultdict(dict)  # the nodes' errors in checks

    @property
    def objects(self) -> int:
        """The number of existing objects that have been compared in any way."""
        return len(self._keys)

    def add_reading(self, reading: Reading) -> None:
        for reply in reading.replies:
            if reply.failure in (None, Failure.REFUSED) and not reply.is_broken:
                self._working[reading.question.read].update(reply.nodes)

    def always_failing(self, read: str) -> dict[int | None, str]:
        """Return the last error of each node that has failed at a read, and has never answered or declined it."""
        return {node: error for node, error in self._broken[read].items() if node not in self._working[read]}

    def is_answered(self, read: str) -> bool:
        return read in self._answered

    def add(self, replies: Replies, habits: Habits, earlier: Replies | None, floors: Sequence[Peak]) -> None:
        """Count the last replies of a check, which were compared with `earlier` ones and with the counters' peaks."""
        question = replies.question
        self._add_failures(replies, habits)
        if not replies.answers:
            return
        self._answered.add(question.read)
        has_several = len(replies.answers) > 1
        self.compared += has_several
        self.recalled += bool(earlier or floors)
        if earlier:
            self.add_span(earlier, replies, habits)
        answer = (earlier or replies).answers[0]
        if not (has_several or earlier) or not habits.exists(answer):
            return
        self._keys.add(question.key)
        if has_several:
            self._between_nodes.add(question)
        for path, values in answer.fields.items():
            self._values[question.read][path] += sum(value not in EMPTY for value in values)

    def add_span(self, earlier: Replies, replies: Replies, habits: Habits) -> None:
        """Count a comparison over time, unless the earlier answer had nothing to lose in the fields that it covered."""
        answer = earlier.answers[0]
        self.seen.add(answer, habits)
        fields = {path: values for path, values in answer.fields.items() if path != HTTP_STATUS and not header_at(path)}
        filled = (path for path, values in fields.items() if not BLANK.issuperset(values))
        is_bare = not fields or fields == {"body": ['""']}  # Such an answer only says that the object exists.
        if habits.exists(answer) and (is_bare or not all(map(habits.is_ignored_over_time, filled))):
            self._spans.append(Span(replies.question, earlier.time_ns, replies.time_ns))

    def _add_failures(self, replies: Replies, habits: Habits) -> None:
        """Remember the last error of each node, unless it may only mean that the object is missing."""
        read = replies.question.read
        may_be_missing = habits.missing is None and not replies.answers  # Some reads fail for every missing object.
        for node, reply in replies.failures.items():
            self._last_error[read] = reply.error
            if reply.is_broken:
                self._broken[read][node] = reply.error
            if not (may_be_missing and reply.failure is Failure.REFUSED):
                self._errors[read][node] = reply.error

    def across(self, read: str, moments_ns: Sequence[int], may_expire: Callable[[Question], bool]) -> tuple[int, int]:
        """Return how many objects were compared across any of these sorted moments, and across how many none was."""
        keys, ranges = set(), set()
        for question, begin_ns, end_ns in self._spans:
            spanned = range(bisect_left(moments_ns, begin_ns), bisect_left(moments_ns, end_ns))
            if question.read != read or may_expire(question):  # Its loss would have been excused.
                continue
            if spanned:
                keys.add(question.key)
                ranges.add(spanned)
        steps = [0] * (len(moments_ns) + 1)  # the change in the number of ranges at each moment
        for spanned in ranges:
            steps[spanned.start] += 1
            steps[spanned.stop] -= 1
        return len(keys), list(accumulate(steps[:-1])).count(0)

    def keys_across(self, moments_ns: Sequence[int], may_expire: Callable[[Question], bool]) -> set[str]:
        """Return the objects of which any read was compared across any of these sorted moments."""
        keys = set()
        for question, begin_ns, end_ns in self._spans:
            if question.key in keys or bisect_left(moments_ns, begin_ns) == bisect_left(moments_ns, end_ns):
                continue
            if not may_expire(question):
                keys.add(question.key)
        return keys

    def account(self, habits: Habits) -> Iterator[Count | Omission]:
        """Yield the objects and the fields of one read that were compared, and the nodes that did not answer it."""
        read = habits.declared.name
        yield Count(CountKind.ANSWERS_COMPARED, read, sum(one.read == read for one in self._between_nodes))
        for path, count in self._values[read].items():
            if not habits.is_ignored_over_time(path):
                yield Count(CountKind.ANSWER_FIELDS, f"{without_ids(path)} of {read}", count)
        subject = f"{read}: unanswered"
        was_answered = read in self._answered or habits.missing is not None
        if read in self._last_error and not was_answered:
            yield not_compared(f"{read}, which was never answered (last error: {self._last_error[read]})", subject)
        elif errors := self._errors[read]:
            nodes, error = speakers(list(errors)), next(reversed(errors.values()))
            yield not_compared(f"{read} where {nodes} gave no answer (last error: {error})", subject)


def speakers(nodes: Sequence[int | None]) -> str:
    """Return text such as "node 3" or "nodes 1, 2"."""
    numbers = sorted(node for node in nodes if node is not None)
    if not numbers:
        return "the system"
    return f"{'node' if len(numbers) == 1 else 'nodes'} {', '.join(map(str, numbers))}"
