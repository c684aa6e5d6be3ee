"""The form of a fault at the full level: a generator that applies it, yields once, and then undoes it.

It yields a function that returns whether the fault has had an observable effect. That is checked when the fault ends,
or at the end of the run if it is permanent.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import TypeAlias

from seatrial.sim.case import FaultSpec
from seatrial.simtest.full.cluster import Cluster

Injected: TypeAlias = Iterator[Callable[[], bool]]
Carriers: TypeAlias = Mapping[str, Callable[[Cluster, FaultSpec], Injected]]
