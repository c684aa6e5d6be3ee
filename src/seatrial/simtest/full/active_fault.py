"""The handle of an injected fault, which ends it and reports whether it took effect.

A fault is never undone twice. Whether it took effect is checked when it ends, or at the end of the run if it is
permanent.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TypeAlias

from seatrial.sim.case import FaultSpec
from seatrial.simtest.full.cluster import Cluster


def nothing() -> None:
    """Do nothing. This is the `end` of a fault that cannot be undone."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FaultHandle:
    """A handle to an injected fault.

    Attributes:
        bit: A function that returns whether the fault has had an observable effect.
        end: A function that undoes the fault.
        late: Whether the effect may appear after the fault ends. If so, `bit` is called at the end of the run.
    """

    bit: Callable[[], bool]
    end: Callable[[], None] = nothing
    late: bool = False


Carrier: TypeAlias = Callable[[Cluster, FaultSpec], FaultHandle]
Carriers: TypeAlias = Mapping[str, Carrier]
