"""Manages the faults that are injected through the control API.

A fault lasts until a request heals it, its duration expires or the cluster stops.

Invariant: each fault is healed exactly once, by the task that injected it.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass, field
from typing import Any, NamedTuple, cast

from seatrial.harness.cluster.connectivity import Link
from seatrial.harness.cluster.errors import ClusterError, NodeExited
from seatrial.harness.cluster.survival import declares_survival
from seatrial.harness.faults.base import Injection
from seatrial.harness.faults.machine import PowerFailure
from seatrial.harness.faults.messages import Messages
from seatrial.harness.faults.plan import build_fault
from seatrial.harness.scripted.errors import NotSupported
from seatrial.scenario import ScenarioCluster
from seatrial.scenario.control.data_reach import DataReach, Reach
from seatrial.scenario.control.fault_obstacles import bypasses_of, direct_peer_connections, obstacles_in_evidence
from seatrial.scenario.messages import no_match

BEGIN_TIMEOUT_S = 60.0
EXPIRY_TIMEOUT_S = 60.0
ON_LINKS, ON_DISKS = ("links", "messages"), ("disks", "calls")
NOT_REQUESTED = "the cluster has neither the flag --test nor --track-writes"


@dataclass(slots=True, kw_only=True)
class ActiveFault:
    """One requested fault."""

    id: int
    fault: str
    injection: Injection | None = None  # set once the fault is injected
    links: Sequence[Link] | None = None
    expires: bool = False  # whether it has a duration
    needs: str = ""  # the capability that it uses, as in `Fault.needs`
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
        self.data_reach = DataReach(cluster)
        self.why_untracked = NOT_REQUESTED  # It applies only if the writes are not tracked from the start.
        self._missed_data: list[str] = []  # why power failures could not reach the data
        self.notices: list[str] = []  # what power failures have left untested, and why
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
            self._may_have_bypasses = False  # The search is slow, so only `obstacles` repeats it.
        reach = await self.data_reach.examine() if isinstance(built, PowerFailure) else None
        links = [link for link in target if isinstance(link, tuple)] if isinstance(target, list) else []
        context: AbstractAsyncContextManager[Injection] = (
            _on_links(self._cluster, fault, links, settings)
            if links
            else self._cluster.inject(built, cast("str | int | list[int]", target))
        )
        self._numbers += 1
        active = ActiveFault(id=self._numbers, fault=fault, links=links or None, expires=duration_s is not None)
        active.needs = built.needs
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
        if reach:
            # For a store that keeps its data in memory, the fault is a kill. That works while other nodes hold it.
            may_be_in_memory = bool(self._cluster.running()) and not declares_survival(self._cluster.driver)
            self._note_reach(reach, is_required=not may_be_in_memory)
        return active

    def _note_reach(self, reach: Reach, *, is_required: bool) -> None:
        """Note what a power failure could not reach. If it `is_required` to reach the data, a miss is an obstacle."""
        if not self._cluster.machines.tracks_writes_from_start:
            self.notices.append(f"a power failure could not lose earlier writes, because {self.why_untracked}")
        if reach.misses_writes:
            (self._missed_data if is_required else self.notices).append(reach.describe_obstacle())
        elif reach.other_files:
            self.notices.append(reach.describe_other_files())

    def note_harm_by_tracking(self, exited: NodeExited) -> None:
        """Note that an exit has ended the tracking of writes, and that the node starts again."""
        self.why_untracked = f"the seccomp filter that tracks writes made a node fail ({exited.summary})"
        self.notices.append(
            f"{self.why_untracked}, so that node was started again without the filter; "
            "to avoid this, give the cluster the flag --no-track-writes"
        )

    def _require_tracking(self) -> None:
        if not self._cluster.machines.tracks_writes_from_start:
            raise NotSupported(f"this power failure cannot lose earlier writes, because {self.why_untracked}")

    async def cut_power(self, nodes: Sequence[int]) -> None:
        """Kill the nodes, and discard every write that they have not synced. They stay down. Raises ClusterError."""
        cluster = self._cluster
        if reason := cluster.unsupported_reason("power"):
            raise NotSupported(reason)
        self._require_tracking()
        if down := [node for node in nodes if cluster.node_state(node).state == "down"]:
            raise ValueError(f"node {down[0]} is already down, so its power cannot fail")
        reach = await self.data_reach.examine()
        self._require_tracking()  # The tracking can end during any wait.
        cut = await cluster.machines.cut_power(nodes, written_back_s=math.inf)
        self._require_tracking()
        evidence = {**cut.counted, "note": "; ".join(cut.notes)} | ({"unused": True} if cut.saw_no_writes else {})
        first, *others = nodes
        cluster._faults.begin(PowerFailure.name, first, bit=cut.observed, evidence=evidence)  # that of all the nodes
        for node in others:
            cluster._faults.begin(PowerFailure.name, node, bit=cut.observed)
        self._note_reach(reach, is_required=True)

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

    async def obstacles(self) -> list[str]:
        """Return the reasons why some of the faults could not work."""
        obstacles = [*obstacles_in_evidence(self._cluster), *self._missed_data]
        on_disks = [fault.injection for fault in self.by_id.values() if fault.needs in ON_DISKS and fault.injection]
        missed_disks = bool(on_disks) and all(injection.bit is False for injection in on_disks)
        if missed_disks and (reach := await self.data_reach.examine()).misses_writes:
            obstacles.append(reach.describe_obstacle())
        on_links = [fault.injection for fault in self.by_id.values() if fault.needs in ON_LINKS and fault.injection]
        if on_links:
            took_effect = any(injection.bit is not False for injection in on_links)
            obstacles += await bypasses_of(self._cluster, faults_took_effect=took_effect)
        return obstacles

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
