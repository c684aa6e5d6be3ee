"""The warnings about a valid description of a system. Each entry point prints them once."""

from __future__ import annotations

import sys

from seatrial.harness.cluster.driver import Driver
from seatrial.harness.drivers.toml_driver import TomlDriver
from seatrial.text.terminal import printable_line


def file_warnings_of(driver: Driver) -> list[str]:
    """Return the warnings about the files of a system and of its companions."""
    drivers = (driver, *driver.companion_drivers.values())
    return [warning for each in drivers if isinstance(each, TomlDriver) for warning in each.file_warnings]


def announce_notices(driver: Driver) -> None:
    for notice in file_warnings_of(driver):
        print(printable_line(f"warning: {notice}"), file=sys.stderr, flush=True)
