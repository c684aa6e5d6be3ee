"""Manages the faults that are injected through the control API.

A fault lasts until a request heals it, its duration expires or the cluster stops.

Invariant: each fault is healed exactly once, by the task that injected it.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass, field
from typing import Any, NamedTuple, cast

from seatrial.harness.cluster.connectivity import Link
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.faults.base import Injection
from seatrial.harness.faults.messages import Messages
from seatrial.harness.faults.plan import build_fault
from seatrial.scenario import ScenarioCluster
from seatrial.scenario.fault_obstacles import ON_LINKS, direct_peer_connections
from seatrial.scenario.messages import no_match

BEGIN_TIMEOUT_S = 60.0
EXPIRY_TIMEOUT_S = 60.0


@dataclass(slots=True, kw_only=True)
class ActiveFault:
    """One requested fault."""

    id: int
    fault: str
    injection: Injection | None = None  # set once the fault is injected
    links: Sequence[Link] | None = None
    expires: bool = False  # whether it has a duration
    began_ns: int = 0
    ended_ns: int | None = None
    over: asyncio.Event = field(default_factory=asyncio.Event)

    def to_json(self) -> dict[str, Any]:
        """Describe the fault for an API response.

        After the fault has ended, the result also has `bit` (whether the fault took effect) and `evidence`.
        """
        described: dict[str, Any] = {"id": self.id, "fault": self.fault}
        if self.injection is not None:
            described |= {"description": self.injection.description, "targets": list(self.injection.targets)}
            if self.links is not None:
                described["links"] = self.links
            if self.over.is_set():
                described |= {"bit": self.injection.bit, "evidence": self.injection.evidence}
        return described


class Remarks(NamedTuple):
    """Additions to a verdict. A doubt prevents VALID, and a warning does not."""

    doubts: list[str]
    warnings: list[str]


class ActiveFaults:
    """The active faults of one cluster. With `rejects_bypasses`, a network fault is rejected if it cannot work."""

    def __init__(self, cluster: ScenarioCluster, *, rejects_bypasses: bool = False) -> None:
        self._cluster = cluster
        self._may_have_bypasses = rejects_bypasses
        self._numbers = 0
        self._tasks: dict[int, tuple[ActiveFault, asyncio.Task[None]]] = {}
        self.by_id: dict[int, ActiveFault] = {}  # including those that have ended
        self.failures: list[tuple[int, str]] = []  # the time and the error of each fault that could not be healed

    def active(self) -> list[ActiveFault]:
        return [fault for fault, _ in self._tasks.values()]

    async def begin(
        self,
        fault: str,
        target: str | int | list[int] | list[Link],
        settings: Mapping[str, Any],
        duration_s: float | None,
    ) -> ActiveFault:
        """Inject the named fault, and return once it is active.

        `target` is a node id, a list of node ids, a name such as "leader", or a list of (source, destination) links.
        The fault is healed after `duration_s` seconds. If that is None, it lasts until `end` is called.

        Raises ValueError or ClusterError if the fault cannot be injected.
        """
        if target == []:
            raise ValueError(f"{fault} requires at least one node or link")
        built = build_fault(fault, settings)
        if isinstance(built, Messages) and (mismatch := built.mismatch(self._cluster.driver, self._cluster.nodes)):
            raise ValueError(mismatch)
        if built.needs in ON_LINKS and self._may_have_bypasses:
            if bypasses := await direct_peer_connections(self._cluster):
                raise ClusterError("\n".join(bypasses))
            self._may_have_bypasses = False  # The search is slow, so only the final check repeats it.
        links = [link for link in target if isinstance(link, tuple)] if isinstance(target, list) else []
        context: AbstractAsyncContextManager[Injection] = (
            _on_links(self._cluster, fault, links, settings)
            if links
            else self._cluster.inject(fault, cast("str | int | list[int]", target), **settings)
        )
        self._numbers += 1
        active = ActiveFault(id=self._numbers, fault=fault, links=links or None, expires=duration_s is not None)
        begun: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        async def live() -> None:
            active.began_ns = self._cluster.records.now_ns()
            try:
                async with context as active.injection:
                    self.by_id[active.id] = active
                    begun.set_result(None)
                    try:
                        await asyncio.wait_for(active.over.wait(), duration_s)
                    except TimeoutError:
                        active.over.set()
            except Exception as error:
                if begun.done():
                    self.failures.append((self._cluster.records.now_ns(), f"the fault {fault} failed: {error}"))
                    raise
                begun.set_exception(error)
            finally:
                active.ended_ns = self._cluster.records.now_ns()
                self._tasks.pop(active.id, None)

        self._tasks[active.id] = (active, asyncio.create_task(live(), name=f"fault {active.id}"))
        await asyncio.wait_for(asyncio.shield(begun), BEGIN_TIMEOUT_S)
        return active

    async def end(self, number: int) -> ActiveFault | None:
        """Heal a fault, or return None if no active fault has this number. Raises ClusterError."""
        if number not in self._tasks:
            return None
        active, task = self._tasks[number]
        active.over.set()
        await asyncio.shield(task)
        return active

    async def review(self, since_ns: int) -> Remarks:
        """Return what a verdict must say about the active faults, and about those that have failed since a time."""
        remarks = Remarks([text for time_ns, text in self.failures if time_ns >= since_ns], [])
        for injection in filter(None, [fault.injection for fault in self.active()]):
            try:
                if injection._is_filter and (note := (await injection._filter_so_far()).note):
                    remarks.warnings.append(no_match(injection.description, note))
            except ClusterError as error:
                remarks.doubts.append(f"the filter '{injection.description}' failed: {error}")
        return remarks

    async def until_expired(self) -> None:
        """Wait for the end of the faults that have a duration. A verdict reports those that are still active then."""
        if tasks := [task for fault, task in self._tasks.values() if fault.expires]:
            await asyncio.wait(tasks, timeout=EXPIRY_TIMEOUT_S)

    async def end_all(self) -> list[ActiveFault]:
        """Heal all faults. If any fail, raise the first ClusterError after the others have finished."""
        active = list(self._tasks.values())
        for fault, _ in active:
            fault.over.set()
        results = await asyncio.gather(*(task for _, task in active), return_exceptions=True)
        for result in results:
            if isinstance(result, Exception):
                raise result
        return [fault for fault, _ in active]


@asynccontextmanager
async def _on_links(
    cluster: ScenarioCluster, fault: str, links: Sequence[Link], settings: Mapping[str, Any]
) -> AsyncIterator[Injection]:
    """Cut or delay the given directed links during the block.

    Raises ValueError unless `fault` is "cut", "partition" or "latency".
    """
    if fault in ("cut", "partition"):
        if "direction" in settings:
            raise ValueError(
                "the setting `direction` cannot be combined with `links`, because each link has a direction"
            )
        context = cluster.cut_links(links, **settings)
    elif fault == "latency":
        context = cluster.latency(links, **{"latency_ms": 50, **settings})
    else:
        raise ValueError(f"only the faults cut, partition and latency accept links; {fault} requires a target")
    nodes = tuple(sorted({node for link in links for node in link}))
    injection = Injection(description=f"{fault} {', '.join(f'{a}>{b}' for a, b in links)}", targets=nodes)
    async with context as done:
        yield injection
    injection.bit, injection.evidence = done.bit, done.evidence
