"""The objects that a page of a list must still name after other objects were changed."""

from functools import partial

import pytest
from tests.checkers.answers.test_habits import habits_of

from seatrial.checkers.answers.log import UNUSED_KEY, Question, Reading, Reply
from seatrial.checkers.answers.rules import Replies, keys_in, of_named_objects

STEADY = {"n2": False, "n3": True, "n4": True, "n5": True}


def differing_paths(before, after):
    earlier, later = (
        Replies(Reading(Question("get", UNUSED_KEY), 0, (Reply((1,), one),)), 0) for one in (before, after)
    )
    names_in = partial(keys_in, habits=habits_of(has_key=False), keys=STEADY)
    found = of_named_objects(later, earlier, names_in, STEADY, {})
    return [path for mismatch in found for path in mismatch.differences]


@pytest.mark.parametrize("cursor", ["{}", "/tables?after={}"])
def test_a_changed_object_may_move_the_cursor_of_a_page(cursor):
    def page(*keys):
        return {"tables": list(keys), "next": cursor.format(keys[-1])}

    assert not differing_paths(page("n2", "n3"), page("n3", "n4"))
    assert not differing_paths(page("n4", "n3"), page("n2", "n4"))
    assert differing_paths(page("n3", "n4"), page("n4", "n5")) == ["tables.*"]


@pytest.mark.parametrize(
    ("before", "after"), [(["n3"], []), ({"n3": 1}, {}), ("n3 n4", "n3")], ids=["list", "table", "text"]
)
def test_a_short_list_of_any_form_must_keep_its_objects(before, after):
    assert differing_paths({"tables": before}, {"tables": after})
