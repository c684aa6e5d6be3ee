"""Records the faults of a scenario test, in the same format as the nemesis of `seatrial run`.

A node that is down counts as a fault until it is started again.

Invariant: each `inject` event is followed by a `heal` event, which says whether the fault took effect. All events are
timed by one clock.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any

from seatrial.harness.cluster.cluster import LinkControl
from seatrial.harness.cluster.connectivity import Cuts, Link
from seatrial.harness.cluster.links import LinkFault
from seatrial.harness.faults.base import Injection
from seatrial.history import FaultEvent
from seatrial.scenario.run_records import Records

# The names that plans and reports use for the proxies' toxics.
NAMES: Mapping[str, str] = {
    "hold": "partition",
    "reset_peer": "reset",
    "loss": "packet-loss",
    "duplicate": "packet-duplication",
}


class FaultLog:
    """Records when each fault of one cluster is injected and healed.

    `majority` is a function that returns the ids of a majority of nodes that are running and can all reach each other.
    It returns None if there is no such majority.
    """

    def __init__(self, records: Records, majority: Callable[[], tuple[int, ...] | None]) -> None:
        self._records = records
        self._majority = majority
        self._numbers = 0
        self._open: dict[tuple[str, int], int] = {}  # (fault, node) -> number of an open fault

    def inject(self, fault: str, description: str, targets: Sequence[int]) -> int:
        """Record the injection of a fault and return its number for `heal`."""
        self._numbers += 1
        self._note("inject", self._numbers, fault, description=description, targets=tuple(targets))
        return self._numbers

    def heal(self, number: int, fault: str, description: str, targets: Sequence[int], **evidence: Any) -> None:
        """Record that a fault was healed. `number` is the value that `inject` returned for it.

        The keyword arguments are `bit`, which says whether the fault took effect, and `evidence`, which has the
        details.
        """
        self._note("heal", number, fault, description=description, targets=tuple(targets), **evidence)

    def begin(self, fault: str, node: int) -> None:
        """Record that `fault` began on the node, unless it is already active there. Call `end` when it is over."""
        if (fault, node) not in self._open:
            self._open[fault, node] = self.inject(fault, f"{fault} node {node}", (node,))

    def end(self, faults: Sequence[str], node: int) -> None:
        """Record that each of `faults` was healed on the node. Faults that are not active there are skipped."""
        for fault in faults:
            number = self._open.pop((fault, node), None)
            if number is not None:
                self.heal(number, fault, f"{fault} node {node}", (node,), bit=True)

    def _note(self, type: str, number: int, fault: str, **fields: Any) -> None:
        event = FaultEvent(
            time_ns=self._records.now_ns(), type=type, id=number, fault=fault, majority=self._majority(), **fields
        )
        self._records.faults.append(event)

    @contextlib.asynccontextmanager
    async def recorded(self, fault: str, context: AbstractAsyncContextManager[Injection]) -> AsyncIterator[Injection]:
        """Wrap `context`, a context manager that keeps a fault active, and record when the fault begins and ends."""
        injection: Injection | None = None
        number = 0
        try:
            async with context as injection:
                number = self.inject(fault, injection.description, injection.targets)
                yield injection
        finally:
            if injection is not None:
                self.heal(
                    number,
                    fault,
                    injection.description,
                    injection.targets,
                    bit=injection.bit,
                    evidence=injection.evidence,
                )


class RecordedLinks:
    """A `cluster.LinkControl` that wraps another one and records its faults."""

    def __init__(self, links: LinkControl, log: FaultLog) -> None:
        self.cuts: Cuts = links.cuts
        self._links = links
        self._log = log

    @property
    def has_clients(self) -> bool:
        return self._links.has_clients

    async def clean(self) -> None:
        await self._links.clean()

    @contextlib.asynccontextmanager
    async def applied(
        self, kind: str, attributes: Mapping[str, int | float], links: Sequence[Link]
    ) -> AsyncIterator[LinkFault]:
        name = NAMES.get(kind, kind)
        targets = tuple(sorted({node for link in links for node in link}))
        with_what = "".join(
            f" {value:g}" if word == name else f" {word} {value:g}" for word, value in attributes.items() if value
        )
        description = f"{name}{with_what} of {', '.join(f'{a}>{b}' for a, b in links)}"
        number = 0
        fault: LinkFault | None = None
        try:
            async with self._links.applied(kind, attributes, links) as fault:
                number = self._log.inject(name, description, targets)
                yield fault
        finally:
            if fault is not None:
                evidence = {**fault.evidence, "links": fault.by_link}
                self._log.heal(number, name, description, targets, bit=fault.bit, evidence=evidence)
