"""The rules by which an object may differ from its twins."""

import pytest
from tests.checkers.answers.logs import rows

from seatrial.checkers.answers.fields import Answer
from seatrial.checkers.answers.habits import EXISTENCE
from seatrial.checkers.answers.log import ChangeOutcome, Responded
from seatrial.checkers.answers.sequences import Step
from seatrial.checkers.answers.timelines import MISSING, UNREADABLE
from seatrial.checkers.answers.twin_rules import (
    ACCEPTANCE,
    between_answers,
    between_responses,
    counts_extra_elements,
    is_possible,
    places_above,
    skips_ahead,
)

ACCEPTED, REJECTED = ChangeOutcome.ACCEPTED, ChangeOutcome.REJECTED


def answer(value):
    return value if isinstance(value, Answer) else Answer(value, "{key}")


def difference(of_twin, of_original, ignored=()):
    return between_answers("get", answer(of_twin), answer(of_original), ignored.__contains__)


@pytest.mark.parametrize(
    ("of_twin", "of_original", "ignored", "paths"),
    [
        (rows(1), rows(1), (), []),
        (rows(1), rows(2), (), ["rows.*"]),
        (rows(1), MISSING, (), [EXISTENCE]),
        (UNREADABLE, rows(1), (), [EXISTENCE]),
        (MISSING, UNREADABLE, (), [EXISTENCE]),
        (MISSING, MISSING, (), []),
        (rows(1), MISSING, (EXISTENCE,), []),
    ],
)
def test_two_answers_differ_in_their_fields_or_in_the_object_s_existence(of_twin, of_original, ignored, paths):
    assert list(difference(of_twin, of_original, ignored).paths) == paths


@pytest.mark.parametrize(
    ("of_twin", "of_original", "paths", "is_refusal"),
    [
        ((ACCEPTED, {"id": "n7-1"}), (ACCEPTED, {"id": "n2-1"}), [], False),
        ((ACCEPTED, {"id": 1}), (ACCEPTED, {"id": 2}), ["id"], False),
        ((ACCEPTED, {"id": 1}), (REJECTED, None, "full"), [ACCEPTANCE], True),
        ((REJECTED, None, "full"), (ACCEPTED, {"id": 1}), [ACCEPTANCE], False),
        ((REJECTED, None, "full"), (REJECTED, None, "busy"), [], True),
    ],
)
def test_two_responses_differ_in_their_outcome_or_in_the_values_of_a_success(of_twin, of_original, paths, is_refusal):
    twin, original = (Responded(key, Step("add", {}), 0, *how) for key, how in [("n7", of_twin), ("n2", of_original)])
    found = between_responses(twin, original, lambda path: False)
    assert (list(found.paths), found.is_refusal) == (paths, is_refusal)


def test_a_difference_can_be_narrowed_to_some_paths():
    found = difference({"a": 1, "b": 1}, {"a": 2, "b": 2})
    assert (list(found.only(["b"]).paths), found.is_refusal) == (["b"], False)


@pytest.mark.parametrize(
    ("one", "other", "general"),
    [
        ({"a": 1}, {"a": 2}, {"a"}),
        ({"a": 1, "b": 1}, {"a": 1}, {"b"}),
        ({"a": 1, "id7": 1}, {"a": 1}, {"**"}),
        ({"by": {"x": 1}}, {"by": {"y": 1}}, {"by.**"}),
        ({"$by": {"x": 1}}, {"$by": {"y": 1}}, {"$by.**"}),
        ({"by": {"x": 1}}, {"by": {}}, {"by", "by.**"}),
        (rows(1, 2), rows(2, 1), {"rows[order]"}),
    ],
)
def test_a_name_that_only_one_object_has_stands_for_all_in_its_place(one, other, general):
    assert set(difference(one, other).general_paths()) == general


def test_the_places_above_a_path_begin_with_the_innermost():
    assert list(places_above("a.b.c")) == ["a.b.**", "a.**", "**"]
    assert list(places_above(EXISTENCE)) == list(places_above(ACCEPTANCE)) == []


@pytest.mark.parametrize(
    ("of_twin", "of_original", "earlier", "is_skip"),
    [
        (3, 9, [1, 2], True),
        (3, 2, [1, 2], False),
        (3, 9, [3], False),
        (3, 9, [4], True),
        (3, None, [], False),
        (None, 9, [], False),
        ("order-9", "order-10", ["order-8"], True),
        ("order-10", "order-9", [], False),
        ("order-3", "other-9", [], False),
        ("order-3", "a-9", [], False),
        ("order-03", "order-3", [], True),
        ("old", "new", [], False),
        (1.5, 2.5, [], False),
    ],
)
def test_an_id_may_only_skip_ahead_of_a_new_one(of_twin, of_original, earlier, is_skip):
    found = difference({"id": of_twin}, {"id": of_original})
    assert skips_ahead(found, [answer({"id": one}) for one in earlier]) == is_skip


@pytest.mark.parametrize(
    ("numbers", "lengths", "is_count"),
    [
        ((3, 4), (3, 4), True),
        ((2, 5), (3, 6), True),
        ((3, 5), (3, 4), False),
        ((3, 4), (3, 5), False),
        ((4, 5), (3, 4), False),
        ((3, 2), (3, 2), False),
    ],
)
def test_a_number_that_has_grown_with_a_list_is_no_skipped_id(numbers, lengths, is_count):
    of_response = difference(*({"id": number} for number in numbers))
    assert counts_extra_elements(of_response, difference(*(rows(*range(one)) for one in lengths))) == is_count


def test_an_id_that_is_no_number_counts_no_elements():
    assert not counts_extra_elements(difference({"id": "a-3"}, {"id": "a-9"}), difference(rows("a-3"), rows("a-9")))


def test_a_higher_number_in_a_read_is_no_longer_list():
    assert not counts_extra_elements(difference({"id": 3}, {"id": 4}), difference({"next": 3}, {"next": 4}))


@pytest.mark.parametrize(
    ("actual", "outcomes", "how", "expected"),
    [
        (2, [1, 2], {"is_exact": True}, True),
        (0.1 + 0.2, [0.3], {"is_exact": True}, True),
        (3, [1, 2], {}, True),
        (3, [1, 2], {"is_exact": True}, False),
        (3, [2, 4], {}, True),
        (3, [4, 2], {}, True),
        (1, [2, 4], {}, False),
        (1, [2, 4], {"is_atomic": False}, True),
        (3, [2, 2], {}, False),
        (3, [2], {}, False),
        (0, [2, 4], {"is_atomic": False}, False),
        (0, [None, 4], {"is_atomic": False}, True),
        ("c", ["a", "b"], {}, True),
        ("c", [1, 2], {}, False),
        (1, ["a", 2], {}, True),
    ],
)
def test_uncertain_changes_explain_only_a_field_that_they_affect(actual, outcomes, how, expected):
    outcomes = [answer({"size": one}) for one in outcomes]
    assert is_possible("size", answer({"size": actual}), outcomes, **{"is_atomic": True, **how}) == expected


@pytest.mark.parametrize(("actual", "expected"), [(rows(9), False), (rows(8, 9), True), (rows(2, 1), True)])
def test_a_list_must_be_as_long_as_in_some_outcome(actual, expected):
    assert (
        is_possible("rows.*", answer(actual), [answer(rows(1, 2)), answer(rows(1, 2, 3))], is_atomic=True) == expected
    )


@pytest.mark.parametrize(
    ("actual", "other", "expected"), [(MISSING, rows(), False), (MISSING, MISSING, True), (rows(), MISSING, True)]
)
def test_an_object_may_be_missing_only_if_it_is_in_some_outcome(actual, other, expected):
    assert is_possible(EXISTENCE, answer(actual), [answer(rows(1)), answer(other)], is_atomic=True) == expected
