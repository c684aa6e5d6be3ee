"""A release that a named driver cannot start is rejected at once, and the others get settings that they know."""

import pytest

from seatrial.harness.drivers.registry import by_name
from seatrial.systems.versions import is_before


@pytest.mark.parametrize(
    ("version", "is_older"),
    [("4.2.9", True), ("3", True), ("4.2.10", False), ("4.2", False), ("4", False), ("10.0", False), (None, False)],
)
def test_a_prefix_stands_for_its_newest_release(version, is_older):
    assert is_before(version, "4.2.10") is is_older


@pytest.mark.slow
@pytest.mark.external
@pytest.mark.parametrize(
    ("system", "library", "too_old", "supported"),
    [
        ("postgres", "psycopg", "11.5", "12.3"),
        ("patroni", "psycopg", "2.0.0", "2.1.2"),
        ("mongodb", "pymongo", "4.2.6", "5.0.0"),
        ("rabbitmq", "aio_pika", "3.6.15", "3.8.12"),
        ("pysyncobj", "pysyncobj", "0.3.3", "0.3.8"),
        ("nats", "nats", "2.5.0", "2.10.25"),
    ],
)
def test_a_release_that_cannot_start_is_rejected(system, library, too_old, supported):
    pytest.importorskip(library, exc_type=ImportError)
    driver = by_name(system, too_old, {})
    assert f"{too_old} is too old" in driver.unavailable()
    assert type("Mine", (type(driver),), {"__module__": "mine"})(too_old).unavailable() is None
    assert by_name(system, supported, {}).unavailable() is None


def test_postgres_keeps_its_log_by_the_setting_of_its_release():
    postgres = pytest.importorskip("seatrial.systems.postgres", exc_type=ImportError)
    for version, name in (("12.3", "wal_keep_segments"), ("13", "wal_keep_size"), (None, "wal_keep_size")):
        assert [one for one in postgres.settings_for(version) if one.startswith("wal_keep")] == [name]
