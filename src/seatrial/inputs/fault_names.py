"""Map between the two spellings of the faults that both `seatrial run` and `seatrial sim` can inject.

The name of a fault is the one that `seatrial list faults` prints. Format 1 of the case file stores five faults under
older names. Every command accepts both spellings.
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
    """Return the name of a fault that is given in either spelling."""
    return _NAMES.get(spelling, spelling)


def case_file_name(spelling: str) -> str:
    """Return the spelling that case files and simulator traces use for a fault."""
    return CASE_FILE_NAMES.get(spelling, spelling)
