"""Executes a storm: it listens to a cluster's cues, and starts the faults with which the storm's rules react.

Invariants:
- No fault starts after the storm's end, and all of them have been undone when `run` returns.
- Two faults never stop or freeze one process at the same time.
- If the system or a checker may need a majority to survive, the storm only takes out a minority at a time, on its
  clock, and lets the cluster recover in between.
"""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from seatrial.env import Rng
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.cues import Cue, CueKind
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.cluster.survival import NOT_TESTED
from seatrial.harness.faults.base import Effect, Fault, log_uniform
from seatrial.harness.faults.plan import build_fault
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.storm import Aim, Reaction, Storm
from seatrial.harness.faults.targets import budget_of
from seatrial.inputs.fault_traits import Trait

# These times are in failover times.
SILENCE_FAILOVERS: Final = 0.2  # A node's activity is a cue if nothing like it has occurred for this long.
UNDO_FAILOVERS: Final = 0.01  # The time that one outage gets to end, before the next is ended to regain a majority.
CALM_FAILOVERS_MAX: Final = 3.0  # A paused storm continues after this long, even without an acknowledged write.
# Without an election or a commit for this share of its patience, a storm is stalled. It then ends one outage at a time.
STALL_SHARE: Final = 0.5
STALL_CHECK_FAILOVERS: Final = 0.2
# A rule may start this many faults at once, and regains one in each `REFILL_FAILOVERS`.
# Otherwise its own faults could feed it.
BURST: Final = 3
REFILL_FAILOVERS: Final = 0.7
_SUSPENDING: Final = frozenset({Trait.STOPS_PROCESS, Trait.FREEZES_PROCESS})


@dataclass(slots=True, kw_only=True, eq=False)
class Strike:
    """One fault of a storm. It is undone when `over` is set."""

    kind: str
    fault: Fault
    nodes: tuple[int, ...]
    cause: str  # the cue that it follows, as a sentence, or ""
    has_begun: bool = False
    over: asyncio.Event = field(default_factory=asyncio.Event)


@dataclass(slots=True)
class _Rule:
    """A reaction, and its state in a running storm."""

    reaction: Reaction
    rng: Rng
    exhausted_until: float = -math.inf
    picked: tuple[float, str] = (math.inf, "")  # the rank and the text of the sort of cue that it reacts to
    ranks: dict[str, float] = field(default_factory=dict)

    def matches(self, cue: Cue) -> bool:
        """Return whether the rule reacts to a cue.

        A rule with a `pick` reacts to only one sort of cue, such as one log line. The sorts (`cue.what`) are not known
        in advance, so each gets a random rank, seeded by `pick`, when it is first seen. The lowest so far is picked.
        """
        if cue.kind is not self.reaction.on:
            return False
        if not self.reaction.pick:
            return True
        if cue.what not in self.ranks:
            self.ranks[cue.what] = Rng(self.reaction.pick).child(cue.what).random()
            self.picked = min(self.picked, (self.ranks[cue.what], cue.what))
        _, picked_sort = self.picked
        return cue.what == picked_sort


class StormRunner:
    """One execution of a storm. `inject` keeps a strike's fault active until it is over, and records it."""

    def __init__(self, storm: Storm, cluster: Cluster, rng: Rng, inject: Callable[[Strike], Awaitable[None]]) -> None:
        self._counted: Counter[str] = Counter(faults=0, elections=0, commits=0)
        self._storm = storm
        self._cluster = cluster
        self._inject = inject
        self._failover_s = storm.failover_ms / 1000
        self._rules = [_Rule(reaction, rng.child(f"rule {n}")) for n, reaction in enumerate(storm.reactions)]
        # The reason why this storm must not take out a majority, or "" if it may.
        objections = (cluster.survival.objection(by_name(reaction.kind).traits) for reaction in storm.reactions)
        self._objection = next(filter(None, objections), "")
        self._loop = asyncio.get_running_loop()
        self._committed_at = self._loop.time()
        self._progressed_at = self._loop.time()  # the time of the last election or commit
        self._healed_at = -math.inf
        self._is_over = False
        self._last_error = ""
        self._active: list[Strike] = []
        self._tasks: list[asyncio.Task[None]] = []

    async def run(self, until_end: Callable[[], Awaitable[object]]) -> None:
        """React to cues until `until_end` returns, and then undo all faults."""
        try:
            async with self._cluster.watching_nodes(SILENCE_FAILOVERS * self._failover_s):
                with self._cluster.cues.listening(self._on_cue):
                    self._on_cue(Cue(CueKind.START))
                    for rule in self._rules:
                        if rule.reaction.on is CueKind.CLOCK:
                            self._loop.call_soon(self._tick, rule)
                    self._relieve_stall()
                    await until_end()
        finally:
            self._is_over = True
            for strike in self._active:
                strike.over.set()
            await asyncio.gather(*self._tasks)

    def effect(self) -> Effect:
        """Return the storm's evidence: its counts of faults, elections and commits, and whether it took effect.

        It took effect if a fault was injected and a write succeeded. A storm that had to spare the majority always
        counts, and the reason is reported as not tested.
        """
        details = {"last_error": self._last_error, NOT_TESTED: self._objection}
        has_tested = self._counted["faults"] > 0 and self._counted["commits"] > 0
        return Effect(
            counted=self._counted,
            details={name: text for name, text in details.items() if text},
            bit=has_tested or bool(self._objection),
        )

    def _tick(self, rule: _Rule) -> None:
        """Let a periodic rule strike with its chance, and schedule its next turn."""
        if self._is_over:
            return
        if rule.rng.chance(rule.reaction.chance):
            self._strike(rule, Cue(CueKind.CLOCK))
        self._loop.call_later(log_uniform(rule.reaction.delay_ms, rule.rng) / 1000, self._tick, rule)

    def _on_cue(self, cue: Cue) -> None:
        """Count a cue (an event in the cluster), and schedule the fault of each rule that reacts to it.

        Rules react to a commit only if it is the first after a pause in the commits.
        """
        now = self._loop.time()
        self._counted["elections"] += cue.kind is CueKind.ELECTION
        if cue.kind in (CueKind.ELECTION, CueKind.COMMIT):
            self._progressed_at = now
        if cue.kind is CueKind.COMMIT:
            self._counted["commits"] += 1
            since_s, self._committed_at = now - self._committed_at, now
            if since_s < SILENCE_FAILOVERS * self._failover_s:
                return
        for rule in self._rules:
            if rule.matches(cue) and rule.rng.chance(rule.reaction.chance):
                self._loop.call_later(log_uniform(rule.reaction.delay_ms, rule.rng) / 1000, self._strike, rule, cue)

    def _is_calm(self) -> bool:
        """Return whether the storm pauses, because no write has been acknowledged for too long."""
        failovers = (self._loop.time() - self._committed_at) / self._failover_s
        # Until the next commit, `patience` failover times of faults alternate with a pause of `CALM_FAILOVERS_MAX`.
        return failovers % (self._storm.patience + CALM_FAILOVERS_MAX) >= self._storm.patience

    def _is_stalled(self) -> bool:
        """Return whether the cluster neither elects nor commits, although a majority may be connected.

        For example, a leader that cannot receive still keeps its followers from electing another.
        """
        may_end_outages = self._storm.standstill is not None
        failovers = (self._loop.time() - self._progressed_at) / self._failover_s
        return may_end_outages and failovers >= STALL_SHARE * self._storm.patience

    def _relieve_stall(self) -> None:
        """End the oldest outage if the storm is stalled, and schedule the next check."""
        if self._is_over:
            return
        if self._is_stalled() and (outages := self._outages()):
            outages[0].over.set()
        self._loop.call_later(STALL_CHECK_FAILOVERS * self._failover_s, self._relieve_stall)

    def _outages(self) -> list[Strike]:
        """Return the active outages that have not been told to end, the oldest first."""
        return [strike for strike in self._active if strike.fault.takes_out and not strike.over.is_set()]

    def _strike(self, rule: _Rule, cue: Cue) -> None:
        """Inject a rule's fault and schedule its end, unless the storm is calm or the rule has struck too often."""
        now, refill_s = self._loop.time(), REFILL_FAILOVERS * self._failover_s
        # This is a token bucket: each strike uses one of `BURST` tokens, and all are back at `exhausted_until`.
        # If that is more than `BURST - 1` refills away, no whole token is left.
        is_rate_limited = rule.exhausted_until > now + (BURST - 1) * refill_s
        if self._is_over or self._is_calm() or is_rate_limited:
            return
        reaction = rule.reaction
        nodes, settings = self._aim(reaction, cue, rule.rng)
        fault = build_fault(reaction.kind, settings)
        if not self._can_inject(fault, nodes):
            return
        if self._objection and not self._is_harmless(fault, nodes, cue):  # This storm must spare the majority.
            return
        rule.exhausted_until = max(rule.exhausted_until, now) + refill_s
        cause = f"node {cue.node} {cue.what}" if cue.node else ""
        strike = Strike(kind=reaction.kind, fault=fault, nodes=nodes, cause=cause)
        self._active.append(strike)
        self._loop.call_later(log_uniform(reaction.duration_ms, rule.rng) / 1000, strike.over.set)
        self._tasks.append(asyncio.ensure_future(self._execute(strike)))
        # `standstill` limits the time, in failover times, for which outages may leave the cluster without a majority.
        if fault.takes_out and self._storm.standstill is not None:
            self._loop.call_later(self._storm.standstill * self._failover_s, self._restore_majority)

    def _restore_majority(self) -> None:
        """End one outage after another until a majority is connected, because nothing happens without one."""
        outages = self._outages()
        if outages and self._cluster.connected_majority() is None:
            # A restart is not awaited, because the node may become ready only once there is a majority.
            ending = [strike for strike in self._active if strike.over.is_set()]
            ending_outages = [strike.fault for strike in ending if strike.fault.takes_out]
            if all(Trait.STOPS_PROCESS in fault.traits for fault in ending_outages):
                oldest = outages[0]
                oldest.over.set()
            self._loop.call_later(UNDO_FAILOVERS * self._failover_s, self._restore_majority)

    def _aim(self, reaction: Reaction, cue: Cue, rng: Rng) -> tuple[tuple[int, ...], dict[str, Any]]:
        """Return the targets of a reaction's fault, and its settings."""
        everyone = self._cluster.nodes
        leader = self._cluster.cues.leader or cue.node or rng.choice(everyone)
        node = cue.node or leader
        others = tuple(other for other in everyone if other != node) or everyone
        settings = dict(reaction.settings)
        has_peers = "peers" in by_name(reaction.kind).__struct_fields__
        # Narrow a network fault to one link. A storm that must spare the majority uses only whole-node outages.
        if reaction.aim is Aim.LINK and has_peers and not self._objection:
            settings["peers"] = [cue.peer or rng.choice(others)]
        targets = {
            Aim.NODE: (node,),
            Aim.FOLLOWER: () if node == leader else (node,),
            Aim.LINK: (node,),
            Aim.OTHER: (rng.choice(others),),
            Aim.OTHERS: others,
            Aim.LEADER: (leader,),
            Aim.MINORITY: _minority_with(leader, everyone, rng),
            Aim.ONE: (rng.choice(everyone),),
            Aim.ALL: everyone,
        }
        # The node of the cue, or the last known leader, may not be among the cluster's current nodes.
        return tuple(target for target in targets[reaction.aim] if target in everyone), settings

    def _can_inject(self, fault: Fault, nodes: tuple[int, ...]) -> bool:
        """Return whether the nodes are running if they must be, and no active fault conflicts with this one."""
        needs_running_nodes = fault.needs != "links"
        if not nodes or (needs_running_nodes and not set(nodes) <= set(self._cluster.running())):
            return False
        ongoing = [(strike.fault, strike.nodes) for strike in self._active if not strike.over.is_set()]
        if (fault, nodes) in ongoing:
            return False
        would_suspend = not _SUSPENDING.isdisjoint(fault.traits)
        suspended = {node for strike in self._active if _suspends(strike) for node in strike.nodes}
        return not would_suspend or suspended.isdisjoint(nodes)

    def _is_harmless(self, fault: Fault, nodes: Sequence[int], cue: Cue) -> bool:
        """Return whether this is a plain outage of a minority, in a cluster that has recovered from the last one."""
        # A write must have been acknowledged more than one failover time after the last fault ended.
        has_recovered = not self._active and self._committed_at > self._healed_at + self._failover_s
        is_plain = cue.kind is CueKind.CLOCK and Trait.OUTAGE in fault.traits  # not timed to hit an event
        return has_recovered and is_plain and len(nodes) <= budget_of(len(self._cluster.nodes))

    async def _execute(self, strike: Strike) -> None:
        """Run a strike until it is undone, and then emit the cues for the recovery of its nodes."""
        try:
            await self._inject(strike)
            self._counted["faults"] += 1
        except ClusterError as error:  # For example, the node has just exited.
            self._counted["faults_not_injected"] += 1
            self._last_error = str(error)
            return
        finally:
            self._active.remove(strike)
            self._healed_at = self._loop.time()
        if not strike.fault.takes_out:
            return
        for node in strike.nodes:
            self._on_cue(Cue(CueKind.RECOVERY, node, f"was back after a {strike.fault.name}"))


def _minority_with(node: int, everyone: Sequence[int], rng: Rng) -> tuple[int, ...]:
    """Return a random minority of the largest possible size that includes this node."""
    others = [other for other in everyone if other != node]
    companions = max(0, budget_of(len(everyone)) - 1)  # The budget is the size of the largest minority.
    return tuple(sorted((node, *rng.sample(others, companions))))


def _suspends(strike: Strike) -> bool:
    """Return whether the fault keeps its targets stopped or frozen. A node that is restarting may be stopped again."""
    if Trait.FREEZES_PROCESS in strike.fault.traits:
        return True
    # The time of a brief fault can be over before it has stopped its targets.
    is_restarting = strike.has_begun and strike.over.is_set()
    return Trait.STOPS_PROCESS in strike.fault.traits and not is_restarting
