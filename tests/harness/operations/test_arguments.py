"""Arguments are drawn from their declared domains, can be stored, and shrink within them."""

import json
import tomllib
from collections import Counter

import pytest
import tomli_w

from seatrial.api import Rng, operation
from seatrial.checkers.answers.drawn import describe
from seatrial.harness.operations.arguments import Arguments

NOTATIONS = [
    "0..0",
    "-900..-7",
    "-9_223_372_036_854_775_808..9_223_372_036_854_775_807",
    "text 3..70000",
    "text 0..{describe.room}",
    "optional old|true|1|0.5",
    "50..900|-1|1..100|{add.id}",
    "list 2..12 of a|{describe.first}..{describe.last}|text 4",
    ["two words", 7, False],
]


def drawn(notation, count=1000, seed=1):
    arguments, rng = Arguments({"x": notation}), Rng(seed)
    return [arguments.draw(rng).get("x") for _ in range(count)]


def test_integers_reach_each_magnitude_both_ends_and_the_neighbors_of_a_power_of_two():
    numbers = drawn("1..999_999", 3000)
    digits = Counter(len(str(number)) for number in numbers)
    assert all(350 < digits[length] < 650 for length in range(1, 7))
    assert {1, 999_999, 65_535, 65_536, 65_537} <= set(numbers)
    assert set(drawn("-3..4")) == set(range(-3, 5))


def test_constants_have_their_json_types_and_an_optional_one_comes_and_goes():
    assert set(map(json.dumps, drawn("optional a|true|1|2.5|007"))) == {"null", '"a"', "true", "1", "2.5", '"007"'}


def test_the_seed_alone_decides():
    assert drawn("0..9999", 20) == drawn("0..9999", 20) != drawn("0..9999", 20, seed=2)


@pytest.mark.parametrize("notation", NOTATIONS, ids=str)
def test_any_chain_of_candidates_stays_valid_and_ends_at_one_value(notation):
    arguments, rng, ends = Arguments({"x": notation, "y": "optional 1..9"}), Rng(1), set()
    for _ in range(25):
        value, seen = arguments.draw(rng), []
        arguments.check(tomllib.loads(tomli_w.dumps(value)))
        while candidates := arguments.simpler(value):
            seen.append(json.dumps(value))
            arguments.check(value := rng.choice(candidates))
            assert json.dumps(value) not in seen
        ends.add(json.dumps(value))
    assert len(ends) == 1


@pytest.mark.parametrize(("least", "shrunk"), [(1, 1), (17, 17), (4097, 4100), (731_000, 731_234)])
def test_shrinking_approaches_a_threshold_to_two_digits(least, shrunk):
    arguments, value = Arguments({"x": "1..1_000_000", "y": "optional a|b"}), {"x": 731_234, "y": "b"}
    while failing := [one for one in arguments.simpler(value) if one["x"] >= least]:
        value = failing[0]
    assert value == {"x": shrunk}


def test_drawn_values_are_described_in_words():
    value = {"a": {"text": 9}, "b": [{"from": "add.id", "at": 100}, True], "c": {"between": [1, "get.end"], "at": 40}}
    assert describe(value) == "a=text of 9, b=[last add.id, true], c=40% from 1 to get.end"


@pytest.mark.parametrize(
    ("value", "message"),
    [
        (3, "a table"),
        ({}, "size is missing"),
        ({"size": 10}, "'1..9'"),
        ({"size": True}, "True"),
        ({"sise": 1}, "mean"),
    ],
)
def test_an_edited_value_is_checked(value, message):
    with pytest.raises(ValueError, match=message):
        Arguments({"size": "1..9"}).check(value)


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        *(
            ({"arguments": {"x": one}}, "x: cannot parse")
            for one in ("", "int", "1-9", "1...9", "a||b", "{a", "text a")
        ),
        *(({"arguments": {"x": one}}, "x: .* must be") for one in (5, [], [None], range(3), "list 1..1001 of a")),
        ({"arguments": {"x": "9..1"}}, "write 1..9"),
        ({"arguments": {"x": "text -1..1"}}, "negative"),
        ({"arguments": {"x": f"0..{1 << 63}"}}, "64-bit"),
        ({"arguments": {"x": "list 1..1000 of text 0..20000"}}, "limit of 16,777,216"),
        ({"arguments": {"key": "1..2"}}, "cannot be named"),
        ({"arguments": {"x": "1..2", "y": "1..2"}}, "unexpected keyword argument 'y'"),
        ({"arguments": {"x": "optional 1..2"}}, "needs a default"),
        ({"arguments": {"x": "1..2"}, "reads": True}, "the same each time"),
        ({"arguments": ["x"]}, "must be a dict"),
        ({"weight": 0}, "above 0"),
    ],
)
def test_a_bad_declaration_is_rejected_where_it_is_made(settings, message):
    def add_row(self, key, x): ...

    with pytest.raises(ValueError, match=f"operation add-row: .*{message}"):
        operation(**settings)(add_row)
