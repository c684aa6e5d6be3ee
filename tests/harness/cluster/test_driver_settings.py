"""A driver's setting of the wrong type is an error that names it."""

import pytest

from seatrial.api import Driver
from seatrial.harness.drivers.registry import by_name


def create(**members):
    return by_name(type("Store", (Driver,), members), None, {})


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("majority_serves", lambda self: True),
        ("majority_serves", "false"),
        ("witnesses", 3),
        ("witnesses", ["3"]),
        ("critical_processes", "worker"),
        ("options_for", {"membership": "on"}),
        ("message_format", "json"),
        ("name", lambda self: "store"),
    ],
)
def test_a_setting_of_the_wrong_type_is_named(name, value):
    with pytest.raises(ValueError, match=f"the setting `{name}` cannot be"):
        create(**{name: value})


@pytest.mark.parametrize("witnesses", [[3], (3,), {3}, range(3, 4)])
def test_any_collection_may_stand_for_a_list(witnesses):
    assert 3 in create(witnesses=witnesses, failover_time=2).witnesses


@pytest.mark.parametrize("edition", ["0.7", "0.99", "enterprise", 2021])
def test_an_edition_is_ignored(edition):
    assert create(edition=edition).majority_serves
