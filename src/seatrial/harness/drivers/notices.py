"""The notices about a valid description of a system. Each entry point prints them once."""

from __future__ import annotations

import sys

from seatrial.assumptions import Edition
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.cluster.driver_edition import WithoutEditionSetting, edition_of
from seatrial.harness.drivers.toml_driver import TomlDriver
from seatrial.text.terminal import printable_line


def notices_about(driver: Driver) -> list[str]:
    """Return a sentence for each thing in a system's description that tests less than its author may expect."""
    of_edition = [edition_notice(driver)] if lacks_newest_edition(driver) else []
    return [*file_warnings_of(driver), *of_edition]


def file_warnings_of(driver: Driver) -> list[str]:
    """Return the warnings about the files of a system and of its companions."""
    drivers = (driver, *driver.companion_drivers.values())
    return [warning for each in drivers if isinstance(each, TomlDriver) for warning in each.file_warnings]


def announce_notices(driver: Driver) -> None:
    for notice in notices_about(driver):
        print(printable_line(f"warning: {notice}"), file=sys.stderr, flush=True)


def lacks_newest_edition(driver: Driver) -> bool:
    """Return whether the user can declare a later edition. Compose projects and Maelstrom nodes cannot."""
    return edition_of(driver) is not Edition.newest() and not isinstance(driver, WithoutEditionSetting)


def edition_notice(driver: Driver) -> str:
    """Return what a system without the newest edition loses, and the line that mends that."""
    declared = edition_of(driver)
    if declared is Edition.BASE:
        state, remedy = "has no edition", f"add {Edition.newest().line} at the top of its file or driver"
    else:
        state, remedy = f"has edition {declared}", f"change that to {Edition.newest().line}"
    return f"the system {driver.name} {state}, so newer checks are skipped or only warn; {remedy}"
