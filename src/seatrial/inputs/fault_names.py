"""Translates between the current and the old names of faults, such as "kill" and "crash".

`seatrial list faults` prints the current names. Format 1 of the simulator's case files, which store test cases for
replay, uses old names for five faults. Every command accepts both names.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

CASE_FILE_NAMES: Final[Mapping[str, str]] = {
    "kill": "crash",
    "latency": "delay",
    "slow-disk": "slow-sync",
    "disk-error": "io-error",
    "messages": "filter",
}
_NAMES: Final = {old: name for name, old in CASE_FILE_NAMES.items()}


def fault_name(spelling: str) -> str:
    """Return a fault's current name, given either that name or its old name in simulator case files."""
    return _NAMES.get(spelling, spelling)


def case_file_name(spelling: str) -> str:
    """Return the spelling that case files and simulator traces use for a fault."""
    return CASE_FILE_NAMES.get(spelling, spelling)
