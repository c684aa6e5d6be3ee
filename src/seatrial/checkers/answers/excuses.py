"""The table of all reasons for which a difference between two answers does not count.

Every excuse can hide damage. `ignore = ["age"]` hides a wrong age, and an expiry can hide a loss. So they all stand
here, where they can be reviewed together, and `Excuses.apply` is the only code that grants one.

A row has a name, the evidence that it needs, and a function. The evidence is a subclass of `Difference`, and the code
that has it passes it: `habits` for each field, `pairs` for a changed answer, `surveys` for an error, and `expiries`,
`twins` and `recurrences` after their experiments. For example, `hits` differs across a kill. `habits` passes a
`FieldOverTime`, which is also a `Field`, and the row `varies` accepts it if two requests had already differed there.

To add an excuse, add a row. Its test needs a sound store that fails without it, and a damaged store that fails with it.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from itertools import islice
from typing import Any, Final, Generic, TypeVar

from seatrial.checkers.answers import twin_rules
from seatrial.checkers.answers.expiries import ErrorsBeforeExpiry, FieldAtSameAge, ObjectAtSameAge
from seatrial.checkers.answers.fields import ORDER, Difference, describe_differences, field_of
from seatrial.checkers.answers.habits import (
    EXISTENCE,
    ChangedObject,
    CloseFloats,
    Field,
    FieldOverTime,
    Header,
    Reason,
    RefusalByOneNode,
    is_among,
)
from seatrial.checkers.answers.http_fields import ETAG, HTTP_STATUS, describe_same_content, header_at
from seatrial.checkers.answers.log import Role
from seatrial.checkers.answers.pairs import ChangedAnswer
from seatrial.checkers.answers.recurrences import LaterDrift, RepeatedFault
from seatrial.checkers.answers.rules import UNREADABLE
from seatrial.checkers.answers.surveys import ErrorOfNode
from seatrial.checkers.answers.timelines import general_errors, is_same_error
from seatrial.checkers.answers.twin_rules import (
    FieldAfterUncertainChanges,
    FieldOfResponse,
    FieldOfTwin,
    ResponseAfterFault,
    ResponseInFault,
    RetriedRefusal,
)

E = TypeVar("E", bound=Difference)


@dataclass(frozen=True)
class Excuse(Generic[E]):
    """One row. It is asked about each difference that has the evidence which it `needs`."""

    name: str
    needs: type[E]
    applies: Callable[[E], bool]


def _is_volatile(field: FieldOverTime) -> bool:
    return is_among(field.path, field.habits.declared.volatile) or is_among(field.path, field.volatile)


def _has_habit(reason: Reason) -> Callable[[Field], bool]:
    return lambda field: field.habits.has_habit(field.path, reason)


def _is_etag_of_another_node(header: Header) -> bool:
    """Excuse the ETags of one reading, because each node may derive its own from its own file."""
    one, other = header.one, header.other
    return header_at(header.path) == ETAG and one.node != other.node and one.time_ns == other.time_ns


def _serves_no_reads(error: ErrorOfNode) -> bool:
    """Excuse a follower that declines every read, and a node that is down, which another checker reports."""
    if error.has_served or error.role is Role.LEADER:
        return False
    return not error.is_connected or (error.do_others_answer and not error.is_broken)


def _may_have_settled(change: ChangedAnswer) -> bool:
    """Return whether the read is known to show changes late, and the mismatch is between two of its answers."""
    is_late_read = bool(change.habits.learned[Reason.SETTLES])
    return is_late_read and change.mismatch.actual is not None and not change.mismatch.may_be_lag


def _has_arrived_late(change: ChangedAnswer) -> bool:
    """Excuse a list that has grown, if all fields that differ have been seen to arrive late."""
    before, after, paths = change.mismatch.expected, change.mismatch.actual, change.mismatch.differences
    if after is None or not _may_have_settled(change):
        return False
    has_grown = any(after.count(path) > before.count(path) > 0 for path in paths)
    return has_grown and paths.keys() <= change.habits.learned[Reason.SETTLES].keys()


def _has_appeared_late(change: ChangedAnswer) -> bool:
    has_appeared = EXISTENCE in change.mismatch.differences and not change.habits.exists(change.mismatch.expected)
    return has_appeared and change.habits.appears_late


def _has_expired(aged: ObjectAtSameAge) -> bool:
    """Excuse any difference if a twin has ended by the same age. An object that was gone needs a twin that appears."""
    if not aged.habits.exists(aged.mismatch.expected) and aged.mismatch.actual is not None:
        return any(twin.has_appeared(aged.habits) for twin in aged.twins)
    have_ended_sooner = not aged.twins
    if have_ended_sooner or not all(twin.is_readable for twin in aged.twins):
        return True
    if aged.mismatch.signature.anomaly == UNREADABLE:
        return general_errors([aged.mismatch]) <= general_errors(one for twin in aged.twins for one in twin.replies)
    return not all(aged.habits.exists(twin.last.answers[0]) for twin in aged.twins)


def _varies_between_objects(field: FieldOfTwin) -> bool:
    """Excuse an ETag, and any field that has differed between two objects."""
    places = field.path, *twin_rules.places_above(field.path)
    return header_at(field.path) == ETAG or not field.varying.isdisjoint(places)


def _has_skipped_ids(found: ResponseAfterFault) -> bool:
    """Excuse a higher id than the twin's, unless it counts elements that the object should not have."""
    if found.was_delayed or not twin_rules.skips_ahead(found.response, found.earlier):
        return False
    return not any(twin_rules.counts_extra_elements(found.response, one) for one in found.of_reads)


def _is_possible_outcome(field: FieldAfterUncertainChanges) -> bool:
    path, actual, outcomes = field.path, field.actual, field.outcomes
    return twin_rules.is_possible(path, actual, outcomes, is_atomic=field.is_atomic, is_exact=field.is_exact)


EXCUSES: Final[list[Excuse[Any]]] = [
    # The declaration
    Excuse("ignored", Field, lambda field: is_among(field.path, field.habits.declared.ignore)),
    Excuse("unordered", Field, lambda field: field.habits.is_declared_unordered(field.path)),
    Excuse("volatile", FieldOverTime, _is_volatile),
    Excuse("ignored-status", RefusalByOneNode, lambda refusal: is_among(HTTP_STATUS, refusal.declared.ignore)),
    Excuse("unpredictable", FieldOfTwin, lambda field: is_among(field.path, field.unpredictable)),
    # The answers themselves
    Excuse("rounding", CloseFloats, lambda floats: not floats.may_be_written),
    Excuse("other-content", Header, lambda header: not describe_same_content(header.path, header.one, header.other)),
    Excuse("etag-of-node", Header, _is_etag_of_another_node),
    Excuse("serves-no-reads", ErrorOfNode, _serves_no_reads),
    Excuse("follower", ErrorOfNode, lambda error: error.role is Role.FOLLOWER and error.do_others_answer),
    # A habit, which an object has shown without a fault
    Excuse("varies", Field, _has_habit(Reason.VARIES)),
    Excuse("local", FieldOverTime, _has_habit(Reason.LOCAL)),
    Excuse("drifts", FieldOverTime, _has_habit(Reason.DRIFTS)),
    Excuse("regrouped", FieldOverTime, _has_habit(Reason.REGROUPED)),
    Excuse("undeclared-expiry", ChangedObject, lambda one: one.habits.has_seen_expiry(one.changes)),
    Excuse("read-too-soon", ChangedAnswer, lambda change: change.was_too_soon and _may_have_settled(change)),
    Excuse("arrived-late", ChangedAnswer, _has_arrived_late),
    Excuse("appeared-late", ChangedAnswer, _has_appeared_late),
    Excuse("same-drift", LaterDrift, lambda finding: finding.observed == finding.drift.differences),
    # Twins of the same age
    Excuse("expired", ObjectAtSameAge, _has_expired),
    Excuse("aged", FieldAtSameAge, FieldAtSameAge.has_changed_like_twin),
    Excuse("fails-while-expiring", ErrorsBeforeExpiry, lambda read: set() < read.errors <= read.errors_of_twins),
    # Twins with the same changes
    Excuse("order-of-response", FieldOfResponse, lambda field: field.path.endswith(ORDER)),
    Excuse("varies-between-objects", FieldOfTwin, _varies_between_objects),
    Excuse("skipped-ids", ResponseAfterFault, _has_skipped_ids),
    Excuse("partial-result", ResponseInFault, lambda response: not response.was_delayed),
    Excuse("refused-briefly", RetriedRefusal, lambda refusal: not is_same_error(refusal.error, refusal.later_error)),
    Excuse("possible-outcome", FieldAfterUncertainChanges, _is_possible_outcome),
    # A twin that has met the same fault
    Excuse("not-recurring", RepeatedFault, lambda fault: bool(fault.recurred) and not any(fault.recurred)),
]


class Excuses:
    """The differences that the rows have excused in one run."""

    def __init__(self) -> None:
        self._by_evidence: dict[type, list[Excuse[Any]]] = {}
        self._examples: dict[tuple[str, str, str], str] = {}  # by row, operation and field

    def apply(self, difference: Difference) -> bool:
        """Return whether a row excuses a difference. If that was observed, note the first such row."""
        kind = type(difference)
        if kind not in self._by_evidence:
            self._by_evidence[kind] = [row for row in EXCUSES if issubclass(kind, row.needs)]
        for row in self._by_evidence[kind]:
            if row.applies(difference):
                for path, text in islice(difference.observed.items(), 1):
                    use = row.name, difference.operation, field_of(path)
                    self._examples.setdefault(use, describe_differences({path: text}))
                return True
        return False

    def uses(self) -> list[str]:
        """Return text such as "varies: in describe, hits differs (1 and 2)" for each row and field."""
        return [f"{row}: in {operation}, {text}" for (row, operation, _), text in sorted(self._examples.items())]
