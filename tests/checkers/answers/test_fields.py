"""The comparison of two answers agrees with a direct definition of equality."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from seatrial.checkers.answers.fields import ORDER, Answer, differences, is_within

VALUES = st.recursive(
    st.sampled_from([0, 1, True, None, "1"]),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from("ab"), inner),
    max_leaves=8,
)


def paths(one, other, ignored=()):
    return list(differences(Answer(one, "n2"), Answer(other, "n2"), lambda path: is_within(path, ignored)))


def in_order(value):
    if isinstance(value, dict):
        return {name: in_order(inner) for name, inner in sorted(value.items())}
    return sorted(map(in_order, value), key=json.dumps) if isinstance(value, list) else value


def unordered_paths(one, other):
    return list(differences(Answer(one, "n2"), Answer(other, "n2"), lambda path: path.endswith(ORDER)))


@given(VALUES, VALUES)
def test_unordered_answers_are_equal_if_only_the_order_of_their_lists_differs(one, other):
    assert not unordered_paths(one, in_order(one))
    assert bool(unordered_paths(one, other)) == (json.dumps(in_order(one)) != json.dumps(in_order(other)))


@given(VALUES)
def test_the_order_of_a_list_has_a_path_of_its_own(value):
    found = paths(value, in_order(value))
    assert all(path.endswith(ORDER) for path in found)
    assert bool(found) == (json.dumps(value, sort_keys=True) != json.dumps(in_order(value)))


@pytest.mark.parametrize(
    ("one", "other", "is_equal"),
    [
        (0.1 + 0.2, 0.3, True),
        (12, 11.999999999999998, True),
        (0, 8.9e-16, True),
        ([{"id": 1, "sum": 0.1 + 0.2}, {"id": 2}], [{"id": 1, "sum": 0.3}, {"id": 2}], True),
        (1.0, 1.00000000001, False),
        (10**15, 10**15 + 1, False),
        (2**53 + 1, float(2**53), False),
        ("0.3", "0.30000000000000004", False),
    ],
)
def test_only_floats_may_differ_by_their_rounding(one, other, is_equal):
    assert (not paths(one, other)) == is_equal


def test_a_float_that_the_client_wrote_must_be_exact():
    assert differences(Answer(0.3, "n2"), Answer(0.1 + 0.2, "n2"), lambda _: False, is_exact=lambda _: True)


@given(st.permutations(range(3)))
def test_values_may_not_move_between_the_elements_of_a_list(weights):
    def rows(weights, time):
        return {"rows": [{"slot": slot, "weight": weight, "at": time} for slot, weight in enumerate(weights)]}

    expected = [] if weights == [0, 1, 2] else ["rows[]"]
    assert paths(rows(range(3), 1), rows(weights, 2), {"rows.*.at"}) == expected


def test_the_work_grows_with_the_number_of_fields_and_no_faster():
    class Paths(set):
        lookups = 0

        def __contains__(self, path):
            self.lookups += 1
            return super().__contains__(path)

    ignored = Paths(f"row-{number}.at" for number in range(1500))
    one, other = ({f"row-{number}": {"size": number, "at": time} for number in range(1500)} for time in (1, 2))
    assert not paths(one, other, ignored)
    assert 1500 <= ignored.lookups <= 3000


@given(st.permutations([0.1, 0.7, 1.3]))
def test_rounding_hides_neither_the_order_of_floats_nor_their_rows(numbers):
    def rows(numbers):
        return [{"id": at, "sum": number} for at, number in enumerate(numbers)]

    ordered, rounded = sorted(numbers), [number * (1 + 4e-16) for number in numbers]
    assert paths(ordered, rounded) == ([] if numbers == ordered else [ORDER])
    assert paths(rows(ordered), rows(rounded)) == ([] if numbers == ordered else ["[]"])


def test_floats_that_differ_only_by_rounding_may_trade_places():
    assert not paths([0.3, 0.1 + 0.2, 0.7], [0.1 + 0.2, 0.3, 0.7000000000000001])


@pytest.mark.parametrize("shared", [0, 59, 79, 150, 5000])
@pytest.mark.parametrize("endings", [("left" + "z" * 300, "right" + "z" * 300), ("", "right")])
def test_the_texts_of_two_long_bodies_show_where_they_differ(shared, endings):
    one, other = (Answer({"body": "a" * shared + ending}, "n2") for ending in endings)
    texts = differences(one, other, lambda path: False)["body"].split(" and "), one.texts_with(other)
    for before, after in texts:
        assert endings[0][:4] in before and "right" in after
        assert max(len(before), len(after)) <= 200
