"""The one decision on whether a difference is harmless, for each declaration and habit."""

import pytest

from seatrial.checkers.answers.excuses import Excuses
from seatrial.checkers.answers.fields import Answer
from seatrial.checkers.answers.habits import EXISTENCE, Habits, Reason, is_among, listed
from seatrial.checkers.answers.log import Change, Declaration, Question
from seatrial.checkers.answers.written import Written


def habits_of(written=None, **declared):
    return Habits(Declaration(name="get", reads=True, **declared), written or Written(), Excuses().apply)


def having(reason, path="a", seconds=0, **settings):
    habits = habits_of(**settings)
    habits.learn(reason, {path: "1 and 2"}, "at times", seconds)
    return habits


def with_written_a():
    written = Written()
    for number in range(11, 16):
        written.add_change(Change("put", f"k{number}", {"value": number}))
        written.add_answer(Question("get", f"k{number}"), Answer({"a": number}, f"k{number}"))
    return written


def differing(habits, one, other):
    return list(habits.compare(Answer(one, "k1"), Answer(other, "k1")))


def omitted(habits):
    return [omission.subject for omission in habits.omissions()]


def test_a_read_begins_without_habits():
    assert omitted(habits_of()) == [] and habits_of().is_served_by_all


@pytest.mark.parametrize(
    ("reason", "is_ignored", "is_ignored_over_time", "subject"),
    [
        (Reason.VARIES, True, True, ["get: unstable a"]),
        (Reason.LOCAL, False, True, ["get: local a"]),
        (Reason.DRIFTS, False, True, ["get: drifting a"]),
        (Reason.REGROUPED, False, True, ["get: regrouped a"]),
    ],
)
def test_a_habit_removes_only_its_own_path_and_is_listed(reason, is_ignored, is_ignored_over_time, subject):
    habits = having(reason)
    assert (habits.is_ignored("a"), habits.is_ignored_over_time("a")) == (is_ignored, is_ignored_over_time)
    assert not habits.is_ignored_over_time("b")
    assert omitted(habits) == subject


def test_no_habit_excuses_a_written_field_or_one_that_arrives_late():
    assert not having(Reason.VARIES, written=with_written_a()).is_ignored("a")
    late = having(Reason.SETTLES, seconds=3, settles_within=1)
    assert (late.is_ignored_over_time("a"), late.settling_ns, omitted(late)) == (False, 3 * 10**9, [])


def test_the_slowest_arrival_is_not_that_of_a_field_which_changes_all_the_time():
    habits = having(Reason.SETTLES, seconds=3)
    habits.learn(Reason.SETTLES, {"b": "1 and 2"}, "late", 2)
    habits.learn(Reason.SETTLES, {"c": "1 and 2"}, "late")
    assert habits.slowest_arrival.path == "a"
    habits.learn(Reason.DRIFTS, {"a": "1 and 2"}, "with time")
    assert habits.slowest_arrival.path == "b"
    habits.learn(Reason.VARIES, {"b": "1 and 2"}, "between requests")
    assert (habits.slowest_arrival, habits.settling_ns) == (None, 0)


def test_no_habit_hides_that_an_object_is_gone():
    habits = having(Reason.SETTLES, EXISTENCE)
    habits.learn(Reason.DRIFTS, {EXISTENCE: "present and absent"}, "with time")
    assert habits.appears_late and not habits_of().appears_late
    assert not habits.is_ignored_over_time(EXISTENCE)
    assert omitted(having(Reason.SETTLES, EXISTENCE)) == ["get: appearing"]


def test_an_expiry_covers_the_objects_with_all_its_changes():
    habits = habits_of()
    habits.learn_expiry(frozenset({"put", "lease"}), "it vanished")
    had = ({"put", "lease"}, {"put", "lease", "tag"}, {"put"})
    assert [habits.may_expire(frozenset(changes)) for changes in had] == [True, True, False]
    assert omitted(habits) == ["get: expiring"]


@pytest.mark.parametrize(
    ("declared", "paths", "subjects"),
    [
        ({}, ["a", "rows[order]"], []),
        ({"ignore": ("a",)}, ["rows[order]"], ["get: declared a"]),
        ({"unordered": ("rows",)}, ["a"], ["get: declared the order of rows"]),
        ({"unordered": ("other",)}, ["a", "rows[order]"], ["get: declared the order of other"]),
        ({"volatile": ("a",)}, ["a", "rows[order]"], ["get: volatile a"]),
    ],
)
def test_a_declaration_excuses_only_what_it_names(declared, paths, subjects):
    habits = habits_of(**declared)
    assert sorted(differing(habits, {"a": 1, "rows": [1, 2]}, {"a": 2, "rows": [2, 1]})) == paths
    assert habits.is_ignored_over_time("a") is ("ignore" in declared or "volatile" in declared)
    assert omitted(habits) == subjects


def test_a_written_float_must_be_exact_and_a_computed_one_need_not():
    one, other = ({"a": number, "sum": number} for number in (0.3, 0.1 + 0.2))
    assert differing(habits_of(written=with_written_a()), one, other) == ["a"]


@pytest.mark.parametrize(
    ("value", "exists"),
    [
        (None, False),
        ({"http_status": 404}, False),
        ({"count": 0, "name": "k1", "at": 5}, False),
        ({"count": 1, "name": "k1", "at": 1}, True),
        ({"count": 0}, True),
    ],
)
def test_an_object_is_missing_if_its_answer_is_that_of_one_that_was_never_created(value, exists):
    habits = habits_of(ignore=("at",))
    habits.missing = Answer({"count": 0, "name": "k0", "at": 1}, "k0")
    assert habits.exists(Answer(value, "k1")) is exists
    assert habits_of(has_key=False).exists(Answer(value, "k1"))


def test_a_lost_object_differs_in_its_existence_and_a_count_of_zero_does_not():
    habits, present, absent = habits_of(), Answer({"count": 1}, "k1"), Answer(None, "k1")
    assert habits.compare(present, absent)[EXISTENCE] == "present and absent"
    assert habits.compare(absent, present)[EXISTENCE] == "absent and present"
    assert habits.varying(present, absent) == {}
    habits.missing = Answer({"count": 0}, "k0")
    assert list(habits.varying(present, Answer({"count": 0}, "k1"))) == ["count"]
    assert EXISTENCE not in differing(habits, {"count": 1}, {"count": 1, "more": 2})
    assert EXISTENCE in differing(habits, {"http_status": 200}, {"http_status": 404})


@pytest.mark.parametrize(
    ("after", "declared", "paths"),
    [
        ({"a": 99, "b": 2}, {}, ["a"]),
        ({"a": 99, "b": 1}, {"ignore": ("a",)}, []),
        ({"a": 7, "b": 1}, {}, []),
        ({"a": 8, "b": 2}, {}, []),
        ({"b": 1}, {}, []),
    ],
)
def test_a_field_is_garbled_if_a_value_that_nobody_wrote_replaces_the_clients(after, declared, paths):
    written = Written()
    for value in (7, 8):
        written.add_change(Change("put", "k1", {"value": value}))
    habits = habits_of(written=written, **declared)
    assert list(habits.garbled(Answer({"a": 8, "b": 1}, "k1"), Answer(after, "k1"))) == paths


def answers(key, *values):
    return [Answer({"a": value}, key, node) for node, value in enumerate(values, 1)]


@pytest.mark.parametrize(
    ("objects", "declared", "learned"),
    [
        ([answers("k1", "x", "y"), answers("k2", "x", "y")], {}, ["a"]),
        ([answers("k1", "x", "y"), answers("k2", "x", "y")], {"ignore": ("a",)}, []),
        ([answers("k1", "x", "y")], {}, []),
        ([answers("k1", "x", "y"), answers("k2", "y", "x")], {}, []),
        ([answers("k1", "x", "y"), answers("k2", "x", "y"), answers("k3", "x", "x")], {}, []),
        ([answers("k1", "x"), answers("k2", "x")], {}, []),
    ],
)
def test_a_field_names_its_node_if_each_node_has_its_own_value_for_all_objects(objects, declared, learned):
    habits = habits_of(**declared)
    habits.learn_node_names(objects)
    assert list(habits.learned[Reason.VARIES]) == learned


@pytest.mark.parametrize("may_be_damage", [True, False])
@pytest.mark.parametrize("was_shared", [True, False])
@pytest.mark.parametrize("reason", [Reason.LOCAL, Reason.DRIFTS])
def test_a_field_that_nodes_agreed_on_is_not_excused_for_changing_after_a_fault(may_be_damage, was_shared, reason):
    habits = having(reason)
    habits.learn_node_names([answers("k1", "x", "x")] * was_shared)
    habits.note_constant_change("a", "1 and 2", may_be_damage=may_be_damage)
    is_suspect = may_be_damage and was_shared and reason is not Reason.DRIFTS
    assert ("a" in habits.fluctuating, habits.is_ignored("a")) == (is_suspect, not is_suspect)


def test_a_field_that_varies_everywhere_is_listed_once():
    habits = having(Reason.LOCAL)
    habits.learn(Reason.VARIES, {"a": "1 and 2"}, "between requests")
    assert omitted(habits) == ["get: unstable a"]


def test_a_pattern_covers_the_fields_below_it_and_long_lists_are_counted():
    assert [is_among(path, ["a"]) for path in ("a", "a.b", "a[order]", "ab")] == [True, True, True, False]
    assert not is_among("a", [])
    assert [listed("abcdefghij"[:count]) for count in (2, 8, 9)] == [
        "a, b",
        "a, b, c, d, e, f, g, h",
        "a, b, c, d, e, f, g, h and 1 more",
    ]
