"""The comparison of two answers agrees with a direct definition of equality."""

import json

from hypothesis import given
from hypothesis import strategies as st

from seatrial.checkers.answers.fields import Answer, differences, is_within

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


@given(VALUES, VALUES)
def test_answers_are_equal_if_only_the_order_of_their_lists_differs(one, other):
    assert not paths(one, in_order(one))
    assert bool(paths(one, other)) == (json.dumps(in_order(one)) != json.dumps(in_order(other)))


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
