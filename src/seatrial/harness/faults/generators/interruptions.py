"""Generates series of brief crashes in the middle of declared operations, or of the requests of a user's workload.

Such operations create, rename and delete files in several steps. Under the engine, each crash waits for a rarely
reached file operation, so a series tries many different steps.
"""

from __future__ import annotations

from typing import Final

from seatrial.env import Rng
from seatrial.harness.cluster.machine_faults import FileCall
from seatrial.harness.faults.episodes import Episode, Scope, beyond_budget, end_us, is_crash, untargeted
from seatrial.harness.faults.plan import Load, PlannedFault
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.targets import Target
from seatrial.harness.faults.triggers import Trigger

NAME: Final = "interrupted operations"
CRASHES: Final = 3
CRASHES_OF_ONLY_NODE: Final = 12  # It has no storms, and its restart needs no election.
DOWN_US: Final = 5000
RECONNECT_US: Final = 300_000  # A trigger that is armed earlier would mostly see the start of the node.
WITHIN_US: Final = 3_000_000
SERIES_US: Final = 9_000_000  # In real time, the crashes share this wait, because a system may never make such a call.
FILE_CALLS: Final[tuple[FileCall, ...]] = ("create", "rename", "any")
CALLS_MAX: Final = 4


def draw_interruptions(scope: Scope, rng: Rng) -> Episode | None:
    """Return such an episode, or None if no operations are sent, or no requested fault crashes a node."""
    crashes = untargeted(scope.choices, is_crash)
    sends_operations = scope.setting.has_operations or scope.setting.has_user_workload
    if not (sends_operations and crashes):
        return None
    kind = crashes[0]
    faults: list[PlannedFault] = []
    count = CRASHES_OF_ONLY_NODE if scope.setting.nodes == 1 else CRASHES
    for _ in range(count):
        crash = PlannedFault(
            at_us=end_us(faults) + RECONNECT_US if faults else 0,
            duration_us=DOWN_US,
            kind=kind,
            target=Target.TRIGGER,
            settings=by_name(kind).draw(rng),
            when=_trigger(scope, count, rng),
        )
        faults.append(beyond_budget(crash))
    return Episode(name=NAME, faults=faults, load=Load.STEADY)


def _trigger(scope: Scope, crashes: int, rng: Rng) -> Trigger:
    if scope.setting.has_engine:
        return Trigger(site="file", within_us=WITHIN_US, otherwise="inject")
    call = rng.choice(FILE_CALLS)
    return Trigger(syscall=call, nth=rng.integer(1, CALLS_MAX), within_us=SERIES_US // crashes, otherwise="inject")
