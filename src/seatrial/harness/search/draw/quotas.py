"""Keeps a search from filling a quota that it has set itself, which would look like an outage of the system.

A driver does not say which of its options limit the stored data. So a trial gets no value that could be such a limit
and that its writes could reach.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from seatrial.harness.faults.plan import SECOND_US, FaultPlan, Load, PlannedFault
from seatrial.harness.faults.rounds import Rounds
from seatrial.harness.faults.storm import Storm

RECORD_BYTES: Final = 100  # the size of a stored write without padding
WRITE_SHARE: Final = 0.5  # of the requests. The others are reads, or fail.
WRITES_AROUND_A_FAULT: Final = 15  # in its bursts and in the check that follows
VOLLEY_WRITES_PER_S: Final = 300
BYTES_MIN: Final = 1 << 16  # A smaller number without a unit is a count, or the size of a single file or message.
HEADROOM: Final = 2  # A system stores a write in its log and in its state.
SMALL_TRIAL_BYTES: Final = 2500 * RECORD_BYTES
UNITS: Final = {"k": 1 << 10, "m": 1 << 20, "g": 1 << 30}
_SIZE: Final = re.compile(r"(\d+) ?(?:([kmg])(?:i?b?))?", re.IGNORECASE)
_UNIT_IN_NAME: Final = re.compile(r"(?:[-_.]([kmg])i?b|([KMG])i?[Bb])$")


def written_bytes(plan: FaultPlan, rate: float, value_size: int | None) -> float:
    """Estimate how much the clients write under a plan."""
    writes = sum(WRITES_AROUND_A_FAULT + _writes_during(fault, rate) for fault in plan.faults)
    return writes * (RECORD_BYTES + (value_size or 0))


def _writes_during(fault: PlannedFault, rate: float) -> float:
    seconds = fault.duration_us / SECOND_US
    if fault.snapshot_wait:
        return fault.snapshot_wait.writes_max
    if fault.until is not None and fault.until.writes:
        return fault.until.writes
    if fault.load in (Load.VOLLEYS, Load.OVERWRITING_VOLLEYS):
        return VOLLEY_WRITES_PER_S * seconds
    built = fault.build()
    if isinstance(built, Rounds):
        return built.writes_max
    load = built.load if isinstance(built, Storm) else 1
    return fault.flood + WRITE_SHARE * load * rate * seconds


def within_quotas(tunables: Mapping[str, Any], small_limits: Mapping[str, Any], written: float) -> dict[str, Any]:
    """Return the values of both sets of options, apart from those that `written` bytes might exhaust.

    `small_limits` override the tunables. They are meant for a few writes, so a large trial gets none of them.
    """
    options: dict[str, Any] = {}
    for values in (tunables, small_limits if written <= SMALL_TRIAL_BYTES else {}):
        options |= {name: value for name, value in values.items() if not _may_fill(name, value, written)}
    return options


def _may_fill(name: str, value: object, written: float) -> bool:
    size = _SIZE.fullmatch(str(value))
    if size is None:
        return False
    number, in_name = int(size[1]), _UNIT_IN_NAME.search(name)
    unit = size[2]
    if not unit and in_name:
        unit = in_name[1] or in_name[2]
    if not unit and number < BYTES_MIN:
        return False
    return number * (UNITS[unit.lower()] if unit else 1) < HEADROOM * written
