"""Records the faults of a scenario test, in the same format as the nemesis of `seatrial run`.

A node that is down counts as a fault until it is started again.

Invariant: each `inject` event is followed by a `heal` event, which says whether the fault took effect. All events are
timed by one clock.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from typing import Any

from seatrial.fault_traits import HALTING, Trait
from seatrial.harness.cluster.cluster import LinkControl
from seatrial.harness.cluster.connectivity import Cuts, Link
from seatrial.harness.cluster.links import LinkFault
from seatrial.harness.faults.base import Injection
from seatrial.harness.scripted.run_records import Records
from seatrial.history import FaultEvent

Reader = Callable[[], Awaitable[bool | None]]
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
        self.needs: dict[int, str] = {}  # the capability that each fault of a block uses, as in `Fault.needs`, by id
        self.open_blocks = 0  # the number of faults that last until a block ends
        self._open: dict[tuple[str, int], tuple[FaultEvent, dict[str, Any]]] = {}  # by fault and node
        self._readers: dict[int, tuple[FaultEvent, Reader | None]] = {}  # of the active faults' evidence, by id

    def inject(
        self, fault: str, description: str, targets: tuple[int, ...], traits: Collection[Trait] | None = None
    ) -> FaultEvent:
        """Record the injection of a fault, and return the event for `heal`. A built-in fault needs no `traits`."""
        self._numbers += 1
        event = FaultEvent(time_ns=0, type="inject", id=self._numbers, fault=fault, description=description)
        if traits is not None:
            event = replace(event, traits=tuple(sorted(traits)))
        return self._note(event, targets=targets)

    def skip(self, event: FaultEvent) -> None:
        """Record the `skip` event of a planned fault."""
        self._numbers += 1
        self._note(event, id=self._numbers)

    def heal(self, began: FaultEvent, **changes: Any) -> None:
        """Record that a fault was healed. `changes` holds at least `bit`, which says whether the fault took effect."""
        self._readers.pop(began.id, None)
        self._note(began, type="heal", **changes)

    def register_effect_reader(self, injection: FaultEvent, read_effect: Reader | None) -> None:
        """Register a function that returns whether an active fault has taken effect so far. `as_if_healed` calls it.

        Nothing is registered for a fault that stops or freezes a process, because that always takes effect.
        """
        always_takes_effect = any(map(injection.has, HALTING))
        if not always_takes_effect:
            self._readers[injection.id] = injection, read_effect

    async def as_if_healed(self) -> list[FaultEvent]:
        """Return, without recording it, a `heal` event for each active fault, with its effect so far."""
        events = []
        for injection, read_effect in list(self._readers.values()):
            time_ns = self._records.now_ns()
            took_effect = await read_effect() if read_effect else None
            events.append(replace(injection, type="heal", time_ns=time_ns, bit=took_effect))
        return events

    def heal_as(self, began: FaultEvent, end: Injection | FaultEvent) -> None:
        """Record that a fault was healed, with the description, targets and evidence that it has at its end."""
        rules = end.rules if isinstance(end, FaultEvent) else None
        self.heal(
            began, description=end.description, targets=end.targets, bit=end.bit, evidence=end.evidence, rules=rules
        )

    def begin(self, fault: str, node: int, **outcome: Any) -> None:
        """Record that `fault` began on the node, unless it is already active there. Call `end` when it is over.

        `outcome` holds fields of its `heal` event. By default, that says that the fault took effect.
        """
        if (fault, node) not in self._open:
            self._open[fault, node] = self.inject(fault, f"{fault} node {node}", (node,)), {"bit": True, **outcome}

    def end(self, faults: Sequence[str], node: int) -> None:
        """Record that each of `faults` was healed on the node. Faults that are not active there are skipped."""
        for fault in faults:
            if (fault, node) in self._open:
                began, outcome = self._open.pop((fault, node))
                self.heal(began, **outcome)

    def _note(self, event: FaultEvent, **changes: Any) -> FaultEvent:
        event = replace(event, time_ns=self._records.now_ns(), majority=self._majority(), **changes)
        self._records.faults.append(event)
        for react in self._records.on_fault:
            react(event)
        return event

    @contextlib.contextmanager
    def block(self, began: FaultEvent, needs: str) -> Iterator[None]:
        """Note that a fault with this capability lasts during the block."""
        self.needs[began.id] = needs
        self.open_blocks += 1
        try:
            yield
        finally:
            self.open_blocks -= 1

    @contextlib.asynccontextmanager
    async def recorded(
        self,
        fault: str,
        context: AbstractAsyncContextManager[Injection],
        traits: Collection[Trait] | None = None,
        needs: str = "messages",
    ) -> AsyncIterator[Injection]:
        """Wrap `context`, a context manager that keeps a fault active, and record when the fault begins and ends."""
        began = None
        try:
            async with context as injection:
                began = self.inject(fault, injection.description, injection.targets, traits)
                self.register_effect_reader(began, injection._bit_so_far)
                with self.block(began, needs):
                    yield injection
        finally:
            if began:
                self.heal_as(began, injection)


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
        began = None
        try:
            async with self._links.applied(kind, attributes, links) as fault:
                began = self._log.inject(name, description, targets)
                self._log.register_effect_reader(began, fault.has_taken_effect)
                with self._log.block(began, "links"):
                    yield fault
        finally:
            if began:
                self._log.heal(began, bit=fault.bit, evidence={**fault.evidence, "links": fault.by_link})
