import pytest

from seatrial.checkers.answers.comparison import Comparison
from seatrial.checkers.answers.fields import Answer
from seatrial.checkers.answers.log import Change, Declaration, Question, Reading, RunSettings
from seatrial.checkers.answers.recurrences import is_excusable
from seatrial.checkers.answers.rules import ANSWER_CHANGED, Mismatch, Replies
from seatrial.checkers.answers.written import Written, constants_in
from seatrial.checkers.problems import Signature
from seatrial.harness.drivers.toml_operations import operations_client
from seatrial.harness.drivers.toml_schema import OperationTable, SystemFile
from seatrial.harness.operations.declaration import operations_of


def test_a_float_in_a_recorded_body_counts_as_written():
    written = Written()
    written.add_change(Change("PUT /a/{key}", "n1", {"json": '{"rows": [{"price": 0.10}], "count": 2}'}))
    written.add_answer(Question("object", "n1"), Answer({"price": 0.1, "total": 0.2}, "n1"))
    assert written.is_likely("object", "price")
    assert not written.is_likely("object", "total")


@pytest.mark.parametrize(("counts", "is_likely"), [([0, 0, 0, 0], True), ([2, 4, 6, 9], False)])
def test_a_field_with_many_values_of_its_own_equals_an_argument_by_chance(counts, is_likely):
    written = Written()
    for number, (operation, count) in enumerate([("export", 3), *(("add", count) for count in counts)]):
        written.add_change(Change(operation, key := f"n{number}", 3))
        written.add_answer(Question("object", key), Answer({"count": count}, key))
    assert written.is_likely("object", "count") == is_likely


@pytest.mark.parametrize("request_", [{"json": {"row": {"price": 0.3}}}, {"body": '{"price": 0.3}'}])
def test_a_float_that_a_system_file_fixes_must_be_exact(request_):
    operations = {"add": OperationTable(path="/{key}", **request_), "get": OperationTable(path="/{key}")}
    system = SystemFile(name="store", endpoints={"http": "{port}"}, operations=operations)
    declared = [one.declaration for one in operations_of(operations_client(system, None, []))]
    one, other = (Answer({"rows": [{"price": number}], "mean": number}, "n1") for number in (0.3, 0.1 + 0.2))
    settings = RunSettings(declared={one.name: one for one in declared})
    assert list(Comparison(settings).habits["get"].compare(one, other)) == ["rows.*.price"]


def test_a_double_in_a_command_counts_as_written():
    written = Written()
    written.add_change(Change("ZADD", "n1", "{key}:scores 0.10 first"))
    written.add_answer(Question("object", "n1"), Answer({"score": 0.1, "total": 0.2}, "n1"))
    assert (written.is_likely("object", "score"), written.is_likely("object", "total")) == (True, False)


@pytest.mark.parametrize("number", ["NaN", "Infinity", "-Infinity", "1e999"])
def test_a_body_may_have_a_float_that_is_not_finite(number):
    body = f'{{"limit": {number}, "price": -1e-30}}'
    written = Written([Declaration(name="add", reads=False, has_key=True, constants=constants_in(body))])
    written.add_change(Change("add", "n1", {"json": body}))
    written.add_answer(Question("object", "n1"), answer := Answer({"price": -1e-30}, "n1"))
    assert written.is_likely("object", "price")
    assert written.differ_in_fixed_float("price", answer, Answer({"price": 0.0}, "n1"))


def test_a_column_counts_as_written_if_its_rows_are_in_a_table_by_their_ids():
    written = Written()
    for number in range(11, 16):
        written.add_change(Change("add", key := f"n{number}", {"price": number}))
        written.add_answer(Question("get", key), Answer({"rows": {str(number): {"price": number, "age": 0}}}, key))
    assert written.is_certain("get", "rows.99.price")
    assert not written.is_likely("get", "rows.99.age")


@pytest.mark.parametrize(
    ("before", "after", "result"), [({"a": 1}, {}, False), ([1], [], False), (None, [], True), (1, {}, True)]
)
def test_no_line_excuses_a_list_or_a_table_that_has_been_emptied(before, after, result):
    answers = {"expected": Answer({"tags": before}, "n1"), "actual": Answer({"tags": after}, "n1")}
    replies = Replies(Reading(Question("get", "n1"), 0, ()), 0)
    mismatch = Mismatch(
        signature=Signature(ANSWER_CHANGED, "get"), replies=replies, differences={"tags": ""}, **answers
    )
    assert is_excusable(mismatch, None) == result
