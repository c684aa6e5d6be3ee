"""The fault interface: a class whose fields are its settings and whose `inject` method applies and undoes it.

    class Snapshots(Fault):
        "Make the targets take snapshots repeatedly."
        every_s: float = 0.2

        async def inject(self, cluster, nodes, rng):
            effect = Effect()
            asking = asyncio.create_task(self.ask(cluster, nodes, effect))
            yield effect                                 # the fault is active here
            asking.cancel()

Invariant: the code after the `yield` always runs, even on cancellation. The effect then holds evidence of whether the
fault took effect, because a passing run with a fault that never happened proves nothing.
"""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from types import EllipsisType
from typing import Annotated, Any, ClassVar

import msgspec

from seatrial.env import Rng
from seatrial.fault_traits import Trait
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.errors import AlreadyStarted, CannotRunHere, ClusterError, DeadlineExceeded, NodeExited
from seatrial.harness.cluster.message_filters import FilterFault
from seatrial.harness.cluster.status import StatusByNode, of_group
from seatrial.harness.faults.roles import node_with
from seatrial.harness.faults.targets import NEED_LEADER, Role, Target, View, choose
from seatrial.inputs import plugins
from seatrial.lifetimes import cancellation
from seatrial.lifetimes.cancellation import run_shielded
from seatrial.text.wording import node_names

LEADER_TIMEOUT_S = 2.0
BEGIN_TIMEOUT_S = 300.0  # a fault may start several nodes in turn
UNDO_TIMEOUT_S = 60.0  # longer than any wait within an undo
MESSAGE_POLL_S = 0.02
GIVE_UP_S = 0.25  # A node that exits this soon after a `may_exit` fault has ended is still excused.
UNAFFECTED = "unaffected_nodes"  # In the evidence of a fault that took effect, the targets that never met it.

# Bounds of settings, which plans and the control API enforce.
CENTURY_MS = 100 * 365 * 86_400_000  # clocks count nanoseconds in 64 bits
Delay = Annotated[float, msgspec.Meta(ge=0, le=CENTURY_MS)]
Period = Annotated[float, msgspec.Meta(gt=0, le=CENTURY_MS)]


class NoTarget(ClusterError):
    """No node currently matches the target. Nothing was done."""


class FaultFailed(ClusterError):
    """The fault's own code raised an error. This is not evidence of a bug in the cluster."""


@dataclass(slots=True)
class Effect:
    """The evidence of what a fault did.

    Attributes:
        description: A short description of the fault. If it is empty, the fault's name and targets are shown.
        counted: Named counters, such as the number of dropped bytes. If all are zero, the fault had no effect.
        details: Further evidence.
        bit: Whether the fault took effect, or None if that cannot be known. By default, `counted` decides.
        unaffected: The targets that never met the fault's error. It does not excuse their exits.
        has_taken_effect: A function that reads the evidence while the fault is active, if `counted` is not current.
    """

    description: str = ""
    counted: Counter[str] = field(default_factory=Counter)
    details: dict[str, Any] = field(default_factory=dict)
    bit: bool | EllipsisType | None = ...
    has_taken_effect: Callable[[], Awaitable[bool]] | None = None
    unaffected: Collection[int] = ()
    _filter: FilterFault | None = field(default=None, init=False, repr=False, compare=False)


@dataclass(slots=True, kw_only=True)
class Injection:
    """A fault that has been injected.

    `evidence` describes what the fault did, and `bit` is whether it took effect. Both are set when the fault is undone.
    """

    description: str
    targets: tuple[int, ...]
    evidence: dict[str, Any] = field(default_factory=dict)
    bit: bool | None = None
    _effect: Effect | None = field(default=None, init=False, repr=False, compare=False)

    async def matched(self) -> int:
        """Return the number of messages that a message filter has matched so far, including those that it let pass.

        Raises:
            ValueError: The fault is not a message filter.
            ClusterError: The traffic on the filter's links cannot be read.
        """
        return (await self._filter_so_far()).matched

    async def wait_for_messages(self, count: int = 1, timeout: float = 10.0) -> int:
        """Wait until a message filter has matched some messages since it began.

        Args:
            count: The number of messages.
            timeout: The time limit in seconds.

        Returns:
            The number of matched messages.

        Raises:
            DeadlineExceeded: Too few messages matched in time.
        """
        now = asyncio.get_running_loop().time
        deadline = now() + timeout
        while (current := await self._filter_so_far()).matched < count:
            if now() >= deadline:
                seen = dict.fromkeys(self.targets[:1], current.note or f"{current.matched} matched")
                raise DeadlineExceeded(f"message number {count} for the filter '{self.description}'", timeout, seen)
            await asyncio.sleep(MESSAGE_POLL_S)
        return current.matched

    @property
    def _is_filter(self) -> bool:
        return self._effect is not None and self._effect._filter is not None

    async def _filter_so_far(self) -> FilterFault:
        if self._effect is None or self._effect._filter is None:
            raise ValueError(f"the fault '{self.description}' is not a message filter")
        return await self._effect._filter.so_far()

    def _begin(self, effect: Effect | None) -> None:
        self._effect = effect
        if effect is not None and effect.description:
            self.description = effect.description

    async def _bit_so_far(self) -> bool | None:
        """Return whether the active fault has taken effect, or None if that is known only once it is undone."""
        effect = self._effect
        if effect is None:  # A fault that collects no evidence is assumed to work, because it raised no error.
            return True
        if any(effect.counted.values()):  # It has counted something that it affected, such as a failed call.
            return True
        if effect.has_taken_effect is None:  # It offers no check that works while it is active.
            return None
        return await effect.has_taken_effect()

    def complete(self, effect: Effect | None) -> None:
        """Copy the evidence from `effect` after the fault has been undone.

        `effect` is None if the fault does not collect evidence. The fault is then assumed to have taken effect, because
        it raised no error.
        """
        self.bit = True
        if effect is not None:
            self.evidence = {**effect.counted, **effect.details}
            self.bit = any(effect.counted.values()) if isinstance(effect.bit, EllipsisType) else effect.bit


class Fault(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """The base class for faults. A subclass declares its settings as fields and implements `inject`.

    The class attributes below control where and when the fault can be injected.
    """

    name: ClassVar[str] = ""  # The name in options, plans and reports. The default is the hyphenated class name.
    # The targets from which a generated plan picks one at random.
    targets: ClassVar[tuple[Target, ...]] = (Target.LEADER, Target.ONE)
    nodes_min: ClassVar[int] = 1  # the minimum cluster size
    needs: ClassVar[str] = ""  # a required capability, as named in `Cluster.unsupported_reason`
    # What the fault does. Generated plans, the load, checkers and explanations treat it accordingly.
    traits: ClassVar[Collection[Trait]] = (Trait.NEEDS_LOAD,)
    takes_out: ClassVar[bool] = True  # whether its targets count as unavailable while it is active
    over_budget: ClassVar[bool] = False  # True if the fault always makes more than a minority of the nodes unavailable.
    # True if the fault only kills processes, so that many injections fit into a run.
    kills_only: ClassVar[bool] = False
    # True if `--faults all` excludes the fault, for example because it breaks a reasonable assumption.
    explicit_only: ClassVar[bool] = False
    # True if a target that meets the fault may exit. It is then restarted, and only a segfault is a crash.
    may_exit: ClassVar[bool] = False
    # The minimum and maximum duration of the fault. None lets the plan choose.
    duration_range_us: ClassVar[tuple[int, int] | None] = None
    # The relative frequency of the fault in storms. With 0, storms omit it, because it must not overlap with others.
    storm_weight: ClassVar[int] = 0
    # The settings with which the fault is most likely to take effect. They are used if it has had none.
    broadest: ClassVar[Mapping[str, Any]] = {}

    def __init_subclass__(cls, **settings: Any) -> None:
        super().__init_subclass__(**settings)
        if "name" not in vars(cls):
            cls.name = plugins.kebab(cls.__name__)

    @classmethod
    def draw(cls, rng: Rng) -> dict[str, Any]:
        """Choose random settings for one fault of a generated plan.

        Args:
            rng: The source of all random choices.

        Returns:
            The settings by field name.
        """
        return {}

    @classmethod
    def draw_for_storm(cls, rng: Rng, failover_ms: float) -> dict[str, Any]:
        """Choose random settings for the faults of one rule of a storm. The default is `draw`.

        Args:
            rng: The source of all random choices.
            failover_ms: The time in which the system replaces a leader.

        Returns:
            The settings by field name.
        """
        return cls.draw(rng)

    def unavailable(self, cluster: Cluster) -> str | None:
        """Check whether a cluster supports the fault.

        Args:
            cluster: The cluster under test.

        Returns:
            The reason why it does not, or None if it does.
        """
        if len(cluster.all_nodes) < self.nodes_min:
            return f"{self.name} needs at least {self.nodes_min} nodes; the cluster has {len(cluster.nodes)}"
        return cluster.unsupported_reason(self.needs) if self.needs else None

    def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect | None, None]:
        """Apply the fault, `yield` once, and undo it. A subclass must implement this as an async generator.

        Args:
            cluster: The cluster under test.
            nodes: The ids of the target nodes.
            rng: The source of all random choices.

        Yields:
            An `Effect` that collects the evidence that the fault took effect, or None.

        Raises:
            ClusterError: The fault cannot be applied or undone.
        """
        raise TypeError(f"{type(self).__name__} has no method inject")


@asynccontextmanager
async def injected(fault: Fault, cluster: Cluster, nodes: Sequence[int], rng: Rng) -> AsyncIterator[Injection]:
    """Keep the fault active during the block.

    The fault runs in its own task, which is shielded from cancellation so that the undo completes. Raises ClusterError,
    or TimeoutError if the fault's code hangs.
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
            begun.set_exception(_as_cluster_error(fault, error))
            return
        injection._begin(effect)
        injection.description += _services_among(targets, cluster)
        begun.set_result(effect)
        await over.wait()
        try:
            async for _ in steps:
                raise TypeError(f"{type(fault).__name__}.inject must yield exactly once")
        except Exception as error:
            # Keep the evidence, because it may explain why a node did not restart.
            if effect is not None and any(effect.counted.values()):
                injection.complete(effect)
            # The exits are still the fault's effect, unless the undo failed because a node did not start.
            if fault.may_exit and not isinstance(error, NodeExited):
                await _start_who_gave_up(cluster, _affected(exits, effect))
            raise _as_cluster_error(fault, error) from error
        exited = await _start_who_gave_up(cluster, _affected(exits, effect)) if fault.may_exit else []
        injection.complete(effect)
        if fault.may_exit:
            _attribute_exits(injection, cluster, _affected(exits, effect), exited)
        await _restart_for_recovery(fault, cluster, injection)

    async def reached(step: asyncio.Future[Any], what: str, seconds: float) -> None:
        nonlocal given_up
        await asyncio.wait([step], timeout=seconds)
        if not step.done():
            given_up = True
            await cancellation.cancel_or_abandon([life])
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
            begun.exception()  # Retrieve the exception even after a cancellation, so that asyncio does not log it.
        try:
            if not given_up:
                await run_shielded(reached(life, "undone", UNDO_TIMEOUT_S + starting_s))
        finally:
            cluster.may_exit.subtract(excusing)


def _services_among(nodes: Sequence[int], cluster: Cluster) -> str:
    names = [name for name, node in cluster.driver.named_nodes.items() if node in nodes]
    return f" [{', '.join(names)}]" if names else ""


def _as_cluster_error(fault: Fault, error: Exception) -> Exception:
    if isinstance(error, ClusterError | TimeoutError):
        return error
    failed = FaultFailed(f"the fault {fault.name} raised an error: {plugins.where(error)}")
    failed.__cause__ = error
    return failed


def _affected(exits: Mapping[int, int], effect: Effect | None) -> dict[int, int]:
    """Return the entries of the targets that have met the fault."""
    return {node: count for node, count in exits.items() if effect is None or node not in effect.unaffected}


async def _start_who_gave_up(cluster: Cluster, exits: dict[int, int]) -> list[int]:
    """Restart and return the members that exited during the fault, and mark those exits as expected.

    `exits` holds each node's number of exits before the fault.
    """
    await asyncio.sleep(GIVE_UP_S)
    exited = []
    for node, before in exits.items():
        if cluster.exits_of(node) > before:
            cluster.excuse_exits(node, before)
            await start_again(cluster, [node])
            exited += [node] if cluster.is_meant_to_run(node) else []
    return exited


def _attribute_exits(injection: Injection, cluster: Cluster, exits: dict[int, int], exited: list[int]) -> None:
    """Record the targets that have exited. The others that have met the fault, which `exits` lists, may still do so."""
    if injection.bit and (unaffected := [node for node in injection.targets if node not in exits]):
        injection.evidence[UNAFFECTED] = unaffected
    if exited:
        injection.evidence["restarted_after_exit"] = exited
    for node in exits if injection.bit else ():
        if cluster.exits_of(node) == exits[node]:
            cluster.allow_late_exit(node, injection.description)


def has_restarted_target(evidence: Mapping[str, Any]) -> bool:
    """Return whether a fault's target was restarted because it had exited, or because its driver requests that."""
    return bool(evidence.get("restarted_after_exit") or evidence.get("restarted_for_recovery"))


def causes_io_errors(fault: Fault | type[Fault]) -> bool:
    return fault.may_exit and fault.needs in ("disks", "calls", "limits")


async def _restart_for_recovery(fault: Fault, cluster: Cluster, injection: Injection) -> None:
    """Restart the running targets if the driver declares that they recover from this fault only through a restart.

    After I/O errors the nodes restart together, because none of them may be able to serve. After a clock fault that
    left them waiting for distant deadlines, they restart one at a time.
    """
    had_errors = causes_io_errors(fault) and injection.bit
    groups: list[tuple[int, ...]] = []
    if had_errors and cluster.driver.restart_after_disk_errors:
        groups = [injection.targets]
    elif injection.evidence.get("deadlines_distorted") and cluster.driver.restart_after_clock_faults:
        groups = [(node,) for node in injection.targets]
    for group in groups:
        nodes = [node for node in group if node in cluster.running()]
        injection.evidence.setdefault("restarted_for_recovery", []).extend(nodes)
        await asyncio.gather(*map(cluster.kill, nodes))
        await start_again(cluster, nodes)


async def start_again(cluster: Cluster, targets: Sequence[int]) -> None:
    """Start all stopped targets concurrently, because some systems are only ready once a majority is up."""
    down = [node for node in targets if cluster.node_state(node).state == "down" and cluster.is_meant_to_run(node)]
    await asyncio.gather(*(_start(cluster, node) for node in down))


async def _start(cluster: Cluster, node: int) -> None:
    """Start a node. If another fault kills it during its recovery, leave the restart to that fault."""
    exits = cluster.exits_of(node)
    try:
        await cluster.start(node)
    except AlreadyStarted:  # Two faults have stopped it at the same moment, and the other one has restarted it.
        return
    except NodeExited:
        if cluster.exits_of(node) > exits:
            raise


async def choose_nodes(
    target: Target | Role | tuple[int, ...],
    cluster: Cluster,
    rng: Rng,
    *,
    room: int | None = None,
    previous: tuple[int, ...] = (),
) -> tuple[int, ...]:
    """Return the ids of the nodes to inject a fault into.

    `target` is either a tuple of ids or a selector, such as the leader. `room` limits how many nodes a selector may
    choose, and `previous` has the nodes of the plan's last fault.

    Raises NoTarget if an id is unknown or no node matches.
    """
    if isinstance(target, Role):
        target = (await node_with(target, cluster),)
    if isinstance(target, tuple):
        for name, node in cluster.driver.named_nodes.items():
            if node in target and node not in cluster.all_nodes and cluster.node_state(node).state == "down":
                raise CannotRunHere(f"the service {name} has completed")
        if unknown := sorted(set(target) - {*cluster.nodes, *cluster.driver.named_nodes.values()}):
            raise NoTarget(f"there is no node {unknown[0]}; the cluster has {list(cluster.nodes)}")
        return target
    members = cluster.membership
    if target is Target.REMOVED and not (members.removed or members.undecided):
        raise CannotRunHere("no node has been removed: inject remove-member first")
    leader, running = None, cluster.running_members()
    if target in NEED_LEADER:
        try:
            _, leader, running = await choose_group(cluster, rng, LEADER_TIMEOUT_S)
        except DeadlineExceeded as error:
            raise NoTarget(f"there was no leader for {LEADER_TIMEOUT_S:g} s") from error
    view = View(
        nodes=members.voters, running=running, leader=leader, room=room, previous=previous, removed=members.removed
    )
    targets = choose(target, view, rng)
    if not targets:
        raise NoTarget(f"no node matches the target {target}; the running nodes are {list(cluster.running())}")
    return targets


async def choose_group(cluster: Cluster, rng: Rng, timeout: float) -> tuple[str | None, int, tuple[int, ...]]:
    """Wait for a running leader. Return its group, its id and the group's running members. Raises DeadlineExceeded.

    The group is a random shard, or None if the system has no shards.
    """
    if not cluster.driver.sharded:
        return None, await cluster.wait_for_leader(timeout, among=cluster.running()), cluster.running_members()

    def decide(statuses: StatusByNode) -> tuple[str, int, tuple[int, ...]] | None:
        # Sort by node, because the names of shards can be random.
        if not (leaders := sorted(cluster.leaders_in(statuses).items(), key=lambda shard: shard[1])):
            return None
        shard, leader = rng.choice(leaders)
        return shard, leader, tuple(filter(cluster.is_meant_to_run, of_group(statuses, shard)))

    return await cluster.wait_until("leader of any shard", timeout, decide)


def log_uniform(limits: tuple[float, float], rng: Rng) -> float:
    """Return a random number between the limits, with each order of magnitude equally likely."""
    low, high = limits
    if low == 0:  # A logarithmic scale cannot start at 0.
        return rng.uniform(0, high)
    return low * math.pow(high / low, rng.random())


def storm_delay_ms(failovers: tuple[float, float], failover_ms: float, rng: Rng) -> int:
    """Return a delay of at least 1 ms, drawn log-uniformly from a range of multiples of the failover time."""
    return max(1, round(failover_ms * log_uniform(failovers, rng)))
