"""Workloads by name."""

from __future__ import annotations

import pytest

from seatrial.api import Client
from seatrial.harness.workloads.registry import UnknownWorkload, by_names, checkers_of, names
from seatrial.inputs.plugins import BadExtension

NEED_A_CLIENT = (
    "bank",
    "queue",
    "stream",
    *(n for n, line in names().items() if "Maelstrom" in line and n != "lin-kv"),
)


def test_every_listed_workload_can_be_made_and_bears_its_name() -> None:
    for name, line in names().items():
        if name in NEED_A_CLIENT:
            with pytest.raises(
                BadExtension,
                match=f"{name} needs a client for your system that implements .*; pass --client FILE.py:NAME",
            ):
                by_names(name)
        else:
            assert by_names(name)[0].name == name
        assert line
        assert "\n" not in line


def test_a_specification_names_several() -> None:
    assert [workload.name for workload in by_names(" log, kv ")] == ["log", "kv"]


@pytest.mark.parametrize(
    ("spec", "said"),
    [
        ("lgo", "no workload 'lgo'; did you mean 'log'\\? There are: log, log-leader-acks, kv"),
        ("", "no workload was named"),
        ("kv,kv", "named twice"),
    ],
)
def test_a_bad_specification_says_what_to_write(spec: str, said: str) -> None:
    with pytest.raises(UnknownWorkload, match=said):
        by_names(spec)


def test_reading_from_followers_is_for_the_log() -> None:
    reading, usual = by_names("log", read_from="followers"), by_names("log,kv")
    assert [checker.name for checker in reading[0].checkers()] == ["partition-log (log)", "log-sessions (log)"]
    assert [checker.name for checker in usual[0].checkers()] == ["partition-log (log)"]
    with pytest.raises(UnknownWorkload, match="add --workload log, or omit --read-from"):
        by_names("kv", read_from="followers")


@pytest.mark.parametrize("name", [name for name in names() if not name.startswith("txn")])
def test_checkers_need_no_client(name):
    assert all(checker.name.endswith(f"({name})") for checker in checkers_of(name, client="missing.py:Client"))
    assert checkers_of(name)


def test_only_the_isolation_level_comes_from_the_client():
    def level(**settings):
        return checkers_of("txn", **settings)[0].checker.consistency

    assert level(clients={"txn": Client.configured(consistency="read-committed")}) == "read-committed"
    assert level(consistency="serializable", client="missing.py:Client") == "serializable"
    with pytest.raises(ValueError, match="without the driver's client"):
        level()
