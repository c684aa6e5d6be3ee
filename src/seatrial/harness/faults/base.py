"""What a fault is: one class, whose fields are its settings and whose one method does it and undoes it.

    class Snapshots(Fault):
        "Have the targets make snapshots for as long as it lasts."
        every_s: float = 0.2

        async def inject(self, cluster, nodes, rng):
            effect = Effect()
            asking = asyncio.create_task(self.ask(cluster, nodes, effect))
            yield effect                                 # done before, undone after
            asking.cancel()

Rule: what stands after the `yield` always runs, whoever is cancelled; and then the effect says, with evidence, whether
the fault did anything at all: a green run under a fault that never happened proves nothing.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from types import EllipsisType
from typing import Annotated, Any, ClassVar

import msgspec

from seatrial.env import Rng
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.errors import ClusterError, DeadlineExceeded
from seatrial.harness.faults.targets import NEED_LEADER, Target, View, choose
from seatrial.inputs import cancellation, plugins
from seatrial.inputs.cancellation import to_the_end

LEADER_TIMEOUT_S = 2.0
BEGIN_TIMEOUT_S = 300.0  # it may have nodes to start, one after the other
UNDO_TIMEOUT_S = 60.0  # more than anything that undoing waits for by itself
GIVE_UP_S = 0.25  # how long after a fault that a node may exit for, an exit still counts as caused by it

# Of settings; plans and the control API are held to them.
CENTURY_MS = 100 * 365 * 86_400_000  # clocks count nanoseconds in 64 bits
Delay = Annotated[float, msgspec.Meta(ge=0, le=CENTURY_MS)]
Period = Annotated[float, msgspec.Meta(gt=0, le=CENTURY_MS)]


class NothingToHit(ClusterError):
    """There is no node of the wanted kind now; nothing was done."""


class FaultFailed(ClusterError):
    """The fault's own code went wrong, which says nothing of the cluster."""


@dataclass(slots=True)
class Effect:
    """What a fault did: `counted` by name, and `details` as evidence beside it.  All counts zero: it did nothing.

    `description`: in a few words, in place of the fault's name and its targets.  `bit`: set by a fault that knows
    otherwise than by counts; None where nobody can know.
    """

    description: str = ""
    counted: Counter[str] = field(default_factory=Counter)
    details: dict[str, Any] = field(default_factory=dict)
    bit: bool | EllipsisType | None = ...


@dataclass(slots=True, kw_only=True)
class Injection:
    """A fault that is active.  `evidence`, and `bit` (whether it did anything), are complete once it is undone."""

    description: str
    targets: tuple[int, ...]
    evidence: dict[str, Any] = field(default_factory=dict)
    bit: bool | None = None

    def complete(self, effect: Effect | None) -> None:
        """The fault is undone.  None: it counts nothing, and is done where nothing was raised."""
        self.bit = True
        if effect is not None:
            self.evidence = {**effect.counted, **effect.details}
            self.bit = any(effect.counted.values()) if isinstance(effect.bit, EllipsisType) else effect.bit


class Fault(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """Extend it: fields are settings, `inject` does it.  The other attributes say where and when it can strike."""

    name: ClassVar[str] = ""  # in options, plans and reports; the class's, with hyphens, unless given
    targets: ClassVar[tuple[Target, ...]] = (Target.LEADER, Target.ONE)  # a plan draws from these evenly
    nodes_min: ClassVar[int] = 1  # a cluster with fewer cannot suffer it
    needs: ClassVar[str] = ""  # what the cluster must have for it: a word that `Cluster.lacks` knows
    takes_out: ClassVar[bool] = True  # whether its targets count as lost to the cluster while it is active
    over_budget: ClassVar[bool] = False  # it takes out more than a minority, by its nature
    crash: ClassVar[bool] = False  # it ends processes and does nothing else: many fit into a run
    by_name: ClassVar[bool] = False  # it takes away what a system may count on: `all` does not mean it
    may_exit: ClassVar[bool] = False  # a target that ends by itself meanwhile is no finding, and is started again
    on_us: ClassVar[tuple[int, int] | None] = None  # how long it lasts (least, most), in place of the plan's pace

    def __init_subclass__(cls, **settings: Any) -> None:
        super().__init_subclass__(**settings)
        if "name" not in vars(cls):
            cls.name = plugins.kebab(cls.__name__)

    @classmethod
    def draw(cls, rng: Rng) -> dict[str, Any]:
        """Settings for one fault of a drawn plan."""
        return {}

    def unavailable(self, cluster: Cluster) -> str | None:
        """Why it cannot be done to this cluster; None when it can."""
        if len(cluster.nodes) < self.nodes_min:
            return f"{self.name} needs at least {self.nodes_min} nodes; the cluster has {len(cluster.nodes)}"
        return cluster.lacks(self.needs) if self.needs else None

    def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect | None, None]:
        """Do it to these nodes, `yield` once, undo it.  Raises ClusterError where that cannot be done."""
        raise TypeError(f"{type(self).__name__} has no method inject")


@asynccontextmanager
async def injected(fault: Fault, cluster: Cluster, nodes: Sequence[int], rng: Rng) -> AsyncIterator[Injection]:
    """The fault, from entering to leaving.

    It lives in a task of its own that nobody cancels, so that its undoing runs to the end.  Raises ClusterError,
    and TimeoutError where its own code does not go on.
    """
    targets = tuple(nodes)
    injection = Injection(description=f"{fault.name} {node_names(targets)}", targets=targets)
    begun: asyncio.Future[Effect | None] = asyncio.get_running_loop().create_future()
    over = asyncio.Event()
    given_up = False
    exits = {node: cluster.exits_of(node) for node in targets}

    async def live() -> None:
        steps = fault.inject(cluster, targets, rng)
        try:
            effect = await anext(steps)
        except Exception as error:
            begun.set_exception(_as_told(fault, error))
            return
        if effect is not None and effect.description:
            injection.description = effect.description
        begun.set_result(effect)
        await over.wait()
        try:
            async for _ in steps:
                raise TypeError(f"{type(fault).__name__}.inject has to yield once")
        except Exception as error:
            raise _as_told(fault, error) from error
        if fault.may_exit:
            await _start_who_gave_up(cluster, exits)
        injection.complete(effect)

    async def reached(step: asyncio.Future[Any], what: str, seconds: float) -> None:
        nonlocal given_up
        await asyncio.wait([step], timeout=seconds)
        if not step.done():
            given_up = True
            await cancellation.dismiss([life])
            raise TimeoutError(f"the fault {fault.name} was not {what} within {seconds:g} s")
        step.result()

    starting_s = 2 * (cluster.driver.start_timeout or 0)  # Undoing a fault may start nodes twice in a row.
    life = asyncio.ensure_future(live())
    excusing = targets if fault.may_exit else ()
    cluster.may_exit.update(excusing)
    try:
        await reached(begun, "begun", BEGIN_TIMEOUT_S + starting_s)
        yield injection
    finally:
        over.set()
        if begun.done():
            begun.exception()  # seen, also where we were cancelled meanwhile
        try:
            if not given_up:
                await to_the_end(reached(life, "undone", UNDO_TIMEOUT_S + starting_s))
        finally:
            cluster.may_exit.subtract(excusing)


def _as_told(fault: Fault, error: Exception) -> Exception:
    if isinstance(error, ClusterError | TimeoutError):
        return error
    failed = FaultFailed(f"the fault {fault.name} failed by itself: {plugins.where(error)}")
    failed.__cause__ = error
    return failed


async def _start_who_gave_up(cluster: Cluster, exits: dict[int, int]) -> None:
    """Nodes that ended by themselves since they had so many exits run again, and that is no finding."""
    await asyncio.sleep(GIVE_UP_S)
    for node, before in exits.items():
        if cluster.exits_of(node) > before:
            cluster.excuse_exits(node, before)
            if cluster.node_state(node).state == "down":
                await cluster.start(node)


async def choose_nodes(
    target: Target | tuple[int, ...], cluster: Cluster, rng: Rng, *, room: int | None = None
) -> tuple[int, ...]:
    """The nodes that the word means now, or those named.  Raises NothingToHit."""
    if isinstance(target, tuple):
        if unknown := sorted(set(target) - set(cluster.nodes)):
            raise NothingToHit(f"there is no node {unknown[0]}; the cluster has {list(cluster.nodes)}")
        return target
    leader = None
    if target in NEED_LEADER:
        try:
            leader = await cluster.wait_for_leader(LEADER_TIMEOUT_S, among=cluster.running())
        except DeadlineExceeded as error:
            raise NothingToHit(f"nobody led for {LEADER_TIMEOUT_S:g} s") from error
    view = View(nodes=cluster.nodes, running=cluster.running(), leader=leader, room=room)
    targets = choose(target, view, rng)
    if not targets:
        raise NothingToHit(f"no node is {target} now; running: {list(cluster.running())}")
    return targets


def node_names(targets: Sequence[int]) -> str:
    """ "node 1", "nodes 1 and 3", "nodes 1, 2 and 3"."""
    names = [str(node) for node in targets]
    if len(names) == 1:
        return f"node {names[0]}"
    return f"nodes {', '.join(names[:-1])} and {names[-1]}"
