import pytest

from seatrial.harness.operations.recorded.http_values import VALUES_MAX, Value, in_body, returned_values


@pytest.mark.parametrize("rest", ['\\" 1 ' * 3, '\\" 1 \\', '\\\n 1 \\" 2'])
def test_a_string_that_is_not_closed_is_scanned_once(rest):
    values = []
    assert in_body(body := f'["{rest}', values.append) == body
    assert [value.is_number for value in values] == [False]


def test_a_value_has_the_name_of_the_field_that_holds_it():
    values = []
    in_body('{"a": [{"b": "}"}, -1.5e3]}', values.append)
    assert values[2:] == [Value("b", "}"), Value("a", "-1.5e3", is_number=True)]


def test_only_the_outermost_values_of_a_large_response_are_returned():
    places = [place for place, _ in returned_values({"rows": [*range(1000)], "id": 1}, {})]
    assert places == ["id", *(f"rows.{index}" for index in range(VALUES_MAX - 3))]
