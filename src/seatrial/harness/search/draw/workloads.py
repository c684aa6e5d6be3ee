"""Chooses the workloads of a search's trials from all that the system supports."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from seatrial.harness.cluster.driver import Driver
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.sizing import declared_workloads, with_operations, workloads_of

OPERATIONS: Final = "operations"
REGISTER_WORKLOADS: Final = {"kv": 4, "set": 1.5}  # Any other workload has the weight 1.
BESIDE_SET_WEIGHT: Final = 0.5
OPERATIONS_WEIGHT: Final = 1.5  # relative to the heaviest workload


def supported_workloads(base: Trial, driver: Driver) -> tuple[str, ...]:
    """Return the trial's default workloads, and the others that its system supports. Raises BadTrial."""
    implied = ("set",) if "kv" in base.workloads else ()
    names = tuple(dict.fromkeys((*base.workloads, *implied, *declared_workloads(base, driver))))
    names = with_operations(replace(base, workloads=names), driver).workloads
    Prepared.of(replace(base, workloads=names, faults=()))
    suitable = tuple(name for name in names if name == OPERATIONS or _runs_alone(name, base, driver))
    if not suitable:
        raise BadTrial("--client and --consistency apply to different workloads; name them with --workload")
    return suitable


def _runs_alone(workload: str, base: Trial, driver: Driver) -> bool:
    """Return false if an option, such as --consistency, applies only to the other workloads of a valid trial."""
    try:
        workloads_of(replace(base, workloads=(workload,)), driver)
    except ValueError:
        return False
    return True


def weighted_workloads(names: tuple[str, ...]) -> dict[tuple[str, ...], float]:
    """Return the combinations of the supported workloads that trials may have, each with its weight.

    Declared operations run beside another workload, which shows whether the cluster serves. A workload without
    registers also runs with `set`, whose single writes show a loss best.
    """
    beside = (OPERATIONS,) if OPERATIONS in names[1:] else ()
    first, *others = (name for name in names if name not in beside)
    weights: dict[tuple[str, ...], float] = {(first,): REGISTER_WORKLOADS.get(first, 1)}
    for name in others:
        weights[(name,) if name in REGISTER_WORKLOADS else (name, *beside)] = REGISTER_WORKLOADS.get(name, 1)
    if beside:
        weights[first, OPERATIONS] = OPERATIONS_WEIGHT * max(weights.values())
    if "set" in names:
        unlike_set = (name for name in (first, *others) if name not in REGISTER_WORKLOADS)
        weights |= {("set", name): BESIDE_SET_WEIGHT for name in unlike_set}
    return weights
