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
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

from seatrial.env import Rng
from seatrial.fault_traits import HALTING, Trait
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.cues import Cue, CueKind
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.cluster.survival import NOT_TESTED
from seatrial.harness.faults.base import Effect, Fault, log_uniform
from seatrial.harness.faults.ending import AwaitEnding
from seatrial.harness.faults.plan import build_fault
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.storm import Aim, Reaction, RuleOutcome, Step, Storm, Struck
from seatrial.harness.faults.storm_script import ScriptFollower
from seatrial.harness.faults.targets import budget_of
from seatrial.lifetimes.cancellation import cancel_and_wait

# These times are in failover times.
SILENCE_FAILOVERS: Final = 0.2  # A node's activity is a cue if nothing like it has occurred for this long.
UNDO_FAILOVERS: Final = 0.01  # The time that one outage gets to end, before the next is ended to regain a majority.
CALM_FAILOVERS_MAX: Final = 3.0  # Without `standstill`, a paused storm continues after this long, even without a write.
# Without an election or a commit for this share of its patience, a storm is stalled. It then ends one outage at a time.
STALL_SHARE: Final = 0.5
STALL_CHECK_FAILOVERS: Final = 0.2
ESCALATION: Final = 1.5  # If an outage was ended before it caused an election, the next may last this much longer.
RELIEF_FAILOVERS: Final = 1.5  # If a pause has brought no write for this long, all faults end, including the slowdowns.
DEAD_FAILOVERS: Final = 3.0  # If no write follows for this long either, the storm ends.
SCRIPT_TAIL_FAILOVERS: Final = 0.5  # A script ends this long after its last step, once its outages are over.
LAST_OUTAGE_FAILOVERS: Final = 3.0  # Before an ending, a storm waits this long for its next outage of a leader.
# A rule may start this many faults at once, and regains one in each `REFILL_FAILOVERS`.
# Otherwise its own faults could feed it.
BURST: Final = 3
REFILL_FAILOVERS: Final = 0.7


@dataclass(slots=True, kw_only=True, eq=False)
class Strike:
    """One fault of a storm. It is undone when `over` is set."""

    kind: str
    fault: Fault
    nodes: tuple[int, ...]
    cause: str  # the cue that it follows, as a sentence, or ""
    record: Struck
    has_begun: bool = False
    took_effect: bool = False
    ended_at: float = math.inf
    over: asyncio.Event = field(default_factory=asyncio.Event)

    def end(self) -> None:
        self.ended_at = min(self.ended_at, asyncio.get_running_loop().time())
        self.over.set()


@dataclass(frozen=True, slots=True)
class _Occurrence:
    """A cue, its time, and the time of the previous cue of the same sort."""

    cue: Cue
    at: float
    previous_at: float = -math.inf


@dataclass(slots=True)
class _Rule:
    """A reaction, and its state in a running storm."""

    reaction: Reaction
    rng: Rng
    outcome: RuleOutcome = field(default_factory=lambda: RuleOutcome(injected=0))
    bucket_full_at: float = -math.inf  # the time at which its token bucket is full again
    lowest_ranked: tuple[float, str] = (math.inf, "")  # the rank and the text of the subject that it reacts to
    ranks: dict[str, float] = field(default_factory=dict)

    def matches(self, cue: Cue) -> bool:
        """Return whether the rule reacts to a cue (an event in the cluster).

        If `pick` is set, the rule reacts to only one randomly picked subject (`cue.what`), such as one log line.
        """
        if cue.kind is not self.reaction.on:
            return False
        if not self.reaction.pick:
            return True
        self._rank_if_new(cue.what)
        _, picked_subject = self.lowest_ranked
        return cue.what == picked_subject

    def _rank_if_new(self, subject: str) -> None:
        """Give a new subject of cues a random rank, and remember the subject with the lowest rank.

        This picks one subject at random, although the subjects are not known in advance.
        """
        if subject not in self.ranks:
            seed = self.reaction.pick
            self.ranks[subject] = Rng(seed).child(subject).random()
            self.lowest_ranked = min(self.lowest_ranked, (self.ranks[subject], subject))

    def has_token(self, now: float, refill_s: float) -> bool:
        """Return whether the rule's token bucket has a token. It holds `BURST`, and regains one every `refill_s`."""
        missing_tokens_max = BURST - 1
        return self.bucket_full_at <= now + missing_tokens_max * refill_s

    def use_token(self, now: float, refill_s: float) -> None:
        """Take a token from the rule's bucket, which then needs `refill_s` longer to become full."""
        self.bucket_full_at = max(self.bucket_full_at, now) + refill_s


class StormRunner:
    """One execution of a storm. `inject` keeps a strike's fault active until it is over, and records it."""

    def __init__(self, storm: Storm, cluster: Cluster, rng: Rng, inject: Callable[[Strike], Awaitable[None]]) -> None:
        self._counted: Counter[str] = Counter(faults=0, elections=0, commits=0)
        self._storm = storm
        self._cluster = cluster
        self._inject = inject
        self._failover_s = storm.failover_ms / 1000
        self._first_leader = cluster.cues.leader
        self._rules = [_Rule(reaction, rng.child(f"rule {n}")) for n, reaction in enumerate(storm.reactions)]
        self._step_outcomes = [RuleOutcome(injected=0) for _ in storm.script]
        self._kinds = list(dict.fromkeys(rule.kind for rule in storm.rules))
        self._reason_to_spare_majority = reason_to_spare_majority(self._kinds, cluster)
        self._has_effective_fault = False
        self._loop = asyncio.get_running_loop()
        self._began_at = self._committed_at = self._loop.time()
        self._restarting_s = 0.0  # summed over the nodes
        self._stall_failovers = STALL_SHARE * storm.patience
        self._has_relieved_stall = False  # since the last election or commit
        self._is_dead = asyncio.Event()
        self._is_script_over = asyncio.Event()
        self._has_ending = False
        self._has_lost_leader = asyncio.Event()
        self._progressed_at = self._loop.time()  # the time of the last election or commit
        self._healed_at = -math.inf
        self._is_over = False
        self._last_error = ""
        self._active: list[Strike] = []
        self._tasks: list[asyncio.Task[None]] = []
        self._rng = rng.child("script")
        self._script = ScriptFollower(storm.script, self._take_step)
        self._last_cues: dict[tuple[CueKind, str], float] = {}  # the time of the last cue of each sort
        self._last_strike: Strike | None = None
        self._elected_at: float | None = self._began_at  # of the leader, until it is taken out

    @property
    def _members(self) -> tuple[int, ...]:
        """The nodes that the storm hits. Other faults of its episode may remove or add one at any time."""
        return tuple(filter(self._cluster.is_meant_to_run, self._cluster.nodes))

    @property
    def _circle(self) -> list[int]:
        return _circle_from(self._first_leader, self._members)

    async def run(self, until_end: Callable[[], Awaitable[object]], await_ending: AwaitEnding | None = None) -> None:
        """React to cues until `until_end` returns or the cluster is dead, and then undo all faults."""
        self._has_ending = await_ending is not None
        try:
            async with self._cluster.watching_nodes(SILENCE_FAILOVERS * self._failover_s):
                with self._cluster.cues.listening(self._on_cue):
                    self._script.begin()
                    self._on_cue(Cue(CueKind.START))
                    for rule in self._rules:
                        if rule.reaction.on is CueKind.CLOCK:
                            self._loop.call_soon(self._tick, rule)
                    self._relieve_stall()
                    await self._until_dead_or(until_end)
                    if await_ending is not None:
                        await self._lead_into(await_ending)
        finally:
            self._is_over = True
            self._script.cancel()
            for strike in self._active:
                strike.end()
            await asyncio.gather(*self._tasks)

    async def _until_dead_or(self, until_end: Callable[[], Awaitable[object]]) -> None:
        ends = self._is_dead, self._is_script_over
        waits = [asyncio.ensure_future(until_end()), *(asyncio.ensure_future(end.wait()) for end in ends)]
        try:
            done, _ = await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
            for wait in done:
                wait.result()
        finally:
            await cancel_and_wait(waits)

    async def _lead_into(self, await_ending: AwaitEnding) -> None:
        """Start no fault after the next outage of a leader, which is a moment that a script can repeat."""
        if self._is_dead.is_set():
            await await_ending("the earlier faults had left a cluster that accepted no write")
            return
        if self._storm.reactions:
            self._has_lost_leader.clear()
            with suppress(TimeoutError):
                await asyncio.wait_for(self._has_lost_leader.wait(), LAST_OUTAGE_FAILOVERS * self._failover_s)
        self._is_over = True
        await await_ending("")

    def effect(self) -> Effect:
        """Return the storm's evidence: its counts of faults, elections and commits, and whether it took effect."""
        details = {"last_error": self._last_error, NOT_TESTED: self._reason_to_spare_majority}
        if self._is_dead.is_set():
            details["ended_by"] = "no write was acknowledged, although its faults had ended"
        details["note"] = self._why_ineffective()
        return Effect(
            counted=self._counted,
            details={name: text for name, text in details.items() if text},
            bit=not details["note"],
        )

    def _why_ineffective(self) -> str:
        if not self._counted["faults"]:
            reasons = (outcome.reason for outcome in self.outcomes() if outcome.reason)
            return f"it injected nothing ({next(reasons, 'none of its faults was due before its end')})"
        if not self._has_effective_fault:
            return "none of its faults had one"
        # A storm that spares the majority injects single outages, which count without a write.
        if not self._counted["commits"] and not self._reason_to_spare_majority:
            return "no write was acknowledged during it"
        return ""

    def outcomes(self) -> list[RuleOutcome]:
        """Return the outcome of each of `Storm.rules`."""
        return [*(rule.outcome for rule in self._rules), *self._step_outcomes]

    def _tick(self, rule: _Rule) -> None:
        """Let a periodic rule strike with its chance, and schedule its next turn."""
        if self._is_over:
            return
        if rule.rng.chance(rule.reaction.chance):
            self._strike(rule, _Occurrence(Cue(CueKind.CLOCK), self._loop.time()))
        self._loop.call_later(log_uniform(rule.reaction.delay_ms, rule.rng) / 1000, self._tick, rule)

    def _on_cue(self, cue: Cue) -> None:
        """Count a cue (an event in the cluster), and schedule the fault of each rule that reacts to it.

        Rules react to a commit only if it is the first after a pause in the commits.
        """
        now = self._loop.time()
        if cue.kind is CueKind.ELECTION:
            self._counted["elections"] += 1
            self._elected_at = now
        if cue.kind in (CueKind.ELECTION, CueKind.COMMIT):
            self._on_progress(cue)
        if cue.kind is CueKind.COMMIT:
            self._counted["commits"] += 1
            since_s, self._committed_at = now - self._committed_at, now
            if since_s < SILENCE_FAILOVERS * self._failover_s:
                return
        self._script.on_cue(cue)
        occurrence = _Occurrence(cue, now, self._last_cues.get((cue.kind, cue.what), -math.inf))
        self._last_cues[cue.kind, cue.what] = now
        for rule in self._rules:
            if rule.matches(cue) and rule.rng.chance(rule.reaction.chance):
                delay_s = log_uniform(rule.reaction.delay_ms, rule.rng) / 1000
                self._loop.call_later(delay_s, self._strike, rule, occurrence)

    def _on_progress(self, cue: Cue) -> None:
        """Note an election or a commit. If the old leader resumes after a stall, its outage was too short."""
        if self._has_relieved_stall and cue.kind is CueKind.COMMIT:
            self._stall_failovers = min(self._stall_failovers * ESCALATION, self._storm.patience)
        self._has_relieved_stall = False
        self._progressed_at = self._loop.time()

    def _failovers_since_commit(self) -> float:
        return (self._loop.time() - self._committed_at) / self._failover_s

    def _is_paused(self) -> bool:
        """Return whether new faults are suspended, because no write has been committed for too long.

        A storm that may not end anything early repeats a cycle instead: faults for `patience`, and then a pause.
        """
        patience = self._storm.patience
        if self._storm.standstill is not None:
            return self._failovers_since_commit() >= patience
        return self._failovers_since_commit() % (patience + CALM_FAILOVERS_MAX) >= patience

    def _is_stalled(self) -> bool:
        """Return whether the cluster has had no election and no commit for too long.

        That can happen even with a connected majority: a leader that can send but not receive prevents elections.
        """
        failovers_without_progress = (self._loop.time() - self._progressed_at) / self._failover_s
        return failovers_without_progress >= self._stall_failovers

    def _relieve_stall(self) -> None:
        """End ever more while the cluster is stalled: the oldest outage, then all faults, and then the storm."""
        if self._is_over or self._storm.standstill is None:
            return
        paused_failovers = self._failovers_since_commit() - self._storm.patience
        if paused_failovers >= RELIEF_FAILOVERS + DEAD_FAILOVERS:
            self._is_dead.set()
            for outcome in self.outcomes():
                outcome.note_obstacle(outcome.reason or "the faults ended early, because no write was acknowledged")
        elif paused_failovers >= RELIEF_FAILOVERS:
            for strike in self._active:
                strike.end()
        elif self._is_stalled() and (outages := self._outages()):
            outages[0].end()
            self._has_relieved_stall = True
        self._loop.call_later(STALL_CHECK_FAILOVERS * self._failover_s, self._relieve_stall)

    def _outages(self) -> list[Strike]:
        """Return the active outages that have not been told to end, the oldest first."""
        return [strike for strike in self._active if strike.fault.takes_out and not strike.over.is_set()]

    def _strike(self, rule: _Rule, occurrence: _Occurrence) -> None:
        """Start a rule's fault, unless the storm is paused, the rule is rate-limited or the fault is not allowed."""
        now, refill_s = self._loop.time(), REFILL_FAILOVERS * self._failover_s
        if self._is_over or not rule.has_token(now, refill_s):
            return
        if self._is_paused():
            rule.outcome.note_obstacle("no fault could start until a write was acknowledged")
            return
        self._reconsider_majority()
        nodes, settings = self._choose_targets(rule.reaction, occurrence.cue, rule.rng)
        fault = build_fault(rule.reaction.kind, settings)
        if obstacle := self._obstacle(fault, nodes, occurrence.cue):
            rule.outcome.note_obstacle(obstacle)
        elif self._is_too_costly(fault):
            rule.outcome.note_obstacle("restarts had used up their share of the time, restart_share")
        else:
            rule.use_token(now, refill_s)
            duration_ms = log_uniform(rule.reaction.duration_ms, rule.rng)
            self._start(self._strike_of(rule.reaction, occurrence, fault, nodes, duration_ms), rule.outcome)

    def _take_step(self, index: int, cue: Cue, cue_at: float) -> None:
        """Start the fault of a script's step, unless it is not allowed."""
        if self._is_over:
            return
        self._reconsider_majority()
        step, outcome = self._storm.script[index], self._step_outcomes[index]
        nodes, settings = self._seated(step) if step.seats else self._choose_targets(step, cue, self._rng)
        fault = build_fault(step.kind, settings)
        if obstacle := self._obstacle(fault, nodes, cue):
            outcome.note_obstacle(obstacle)
        else:
            # A step that does not take the first cue has to keep its distance in any smaller script too.
            occurrence = _Occurrence(cue, cue_at, previous_at=cue_at if step.wait_ms[0] else -math.inf)
            self._start(self._strike_of(step, occurrence, fault, nodes, step.duration_ms), outcome)
        if self._script.is_finished and not self._storm.reactions:
            self._loop.call_later(0 if self._has_ending else SCRIPT_TAIL_FAILOVERS * self._failover_s, self._end_script)

    def _end_script(self) -> None:
        if not self._outages() or self._has_ending:
            self._is_script_over.set()
        elif not self._is_over:
            self._loop.call_later(STALL_CHECK_FAILOVERS * self._failover_s, self._end_script)

    def _reconsider_majority(self) -> None:
        """Stop sparing the majority if the reason is gone. The nodes may store their first data during the storm."""
        if self._reason_to_spare_majority:
            self._reason_to_spare_majority = reason_to_spare_majority(self._kinds, self._cluster)

    def _obstacle(self, fault: Fault, nodes: tuple[int, ...], cue: Cue) -> str:
        """Return why the fault may not hit these nodes now, or "" if it may."""
        if not nodes:
            return "no node matched its aim"
        needs_running_nodes = fault.needs != "links"
        if needs_running_nodes and not set(nodes) <= set(self._cluster.running()):
            return "one of its nodes was not running"
        if self._has_conflict(fault, nodes):
            return "an earlier fault was still active on its nodes"
        if self._reason_to_spare_majority and not self._is_safe_for_majority(fault, nodes, cue):
            return f"Seatrial avoided {self._reason_to_spare_majority}"
        return ""

    def _strike_of(
        self, rule: Reaction | Step, occurrence: _Occurrence, fault: Fault, nodes: tuple[int, ...], duration_ms: float
    ) -> Strike:
        """Return a fault that begins now, with the step by which a script would repeat it."""
        cue = occurrence.cue
        step = Step(
            on=CueKind.LOG if cue.kind is CueKind.RARE_LOG else cue.kind,
            what=cue.what if cue.kind in (CueKind.LOG, CueKind.RARE_LOG, CueKind.RECOVERY, CueKind.OPERATION) else "",
            delay_ms=(self._loop.time() - occurrence.at) * 1000,
            kind=rule.kind,
            aim=self._role_of(nodes, cue) if _has_vague_aim(rule) else rule.aim,
            settings=rule.settings,
            duration_ms=duration_ms,
        )
        cue_ms, previous_ms = ((at - self._began_at) * 1000 for at in (occurrence.at, occurrence.previous_at))
        seats = {node: seat for seat, node in enumerate(self._circle)}
        peers = getattr(fault, "peers", None) or ()
        ends = (*nodes, *peers) if rule.aim is Aim.LINK else nodes
        record = Struck(
            step=step,
            cue_ms=cue_ms,
            previous_cue_ms=max(0, previous_ms),
            ended_term_ms=self._end_term(fault, nodes),
            seats=tuple(seats[node] for node in ends if node in seats),
            leader_seat=seats.get(self._cluster.cues.leader or 0),
            circle=len(seats),
        )
        return Strike(kind=rule.kind, fault=fault, nodes=nodes, cause=cue.sentence if cue.node else "", record=record)

    def _end_term(self, fault: Fault, nodes: tuple[int, ...]) -> float | None:
        """Return the value of `Struck.ended_term_ms` for a fault that begins now."""
        hits_whole_leader = self._cluster.cues.leader in nodes and not getattr(fault, "peers", None)
        if self._elected_at is None or not (fault.takes_out and hits_whole_leader):
            return None
        elected_at, self._elected_at = self._elected_at, None
        return (elected_at - self._began_at) * 1000

    def _role_of(self, nodes: tuple[int, ...], cue: Cue) -> Aim:
        """Return the most specific aim that can select these nodes."""
        if len(nodes) > 1:
            return Aim.PREVIOUS
        if nodes == (self._cluster.cues.leader,):
            return Aim.LEADER
        return Aim.NODE if nodes == (cue.node,) else Aim.OTHER

    def _start(self, strike: Strike, outcome: RuleOutcome) -> None:
        """Inject a fault in the background and schedule its end. For an outage, also schedule a majority check."""
        self._active.append(strike)
        self._last_strike = strike
        if strike.record.ended_term_ms is not None:
            self._has_lost_leader.set()
        self._loop.call_later(strike.record.step.duration_ms / 1000, strike.end)
        self._tasks.append(asyncio.ensure_future(self._execute(strike, outcome)))
        failovers_without_majority_max = self._storm.standstill
        if strike.fault.takes_out and failovers_without_majority_max is not None:
            self._loop.call_later(failovers_without_majority_max * self._failover_s, self._restore_majority)

    def _restore_majority(self) -> None:
        """End one outage after another until a majority is connected, because nothing happens without one."""
        outages = self._outages()
        if not outages or self._cluster.connected_majority() is not None:
            return
        if not self._should_await_ending_outage():
            oldest = outages[0]
            oldest.end()
        self._loop.call_later(UNDO_FAILOVERS * self._failover_s, self._restore_majority)

    def _should_await_ending_outage(self) -> bool:
        """Return whether an outage is already being undone, which may be enough to bring the majority back.

        The restart of a stopped node does not count, because the node may become ready only once there is a majority.
        """
        being_undone = [strike.fault for strike in self._active if strike.over.is_set()]
        return any(fault.takes_out and Trait.STOPS_PROCESS not in fault.traits for fault in being_undone)

    def _choose_targets(self, reaction: Reaction | Step, cue: Cue, rng: Rng) -> tuple[tuple[int, ...], dict[str, Any]]:
        """Return the nodes that a reaction's fault hits, and its settings, which may limit it to the link to a peer."""
        everyone = self._members
        leader = self._cluster.cues.leader or cue.node or rng.choice(everyone)
        cue_node = cue.node or leader
        others = tuple(other for other in everyone if other != cue_node) or everyone
        settings = dict(reaction.settings)
        can_hit_single_link = "peers" in by_name(reaction.kind).__struct_fields__
        must_hit_whole_nodes = bool(self._reason_to_spare_majority)
        if reaction.aim is Aim.LINK and can_hit_single_link and not must_hit_whole_nodes:
            settings["peers"] = [cue.peer or rng.choice(others)]
        targets = {
            Aim.NODE: (cue_node,),
            Aim.FOLLOWER: () if cue_node == leader else (cue_node,),
            Aim.LINK: (cue_node,),
            Aim.OTHER: (rng.choice(others),),
            Aim.OTHERS: others,
            Aim.LEADER: (leader,),
            Aim.MINORITY: _minority_with(leader, everyone, rng),
            Aim.ONE: (rng.choice(everyone),),
            Aim.ALL: everyone,
            Aim.PREVIOUS: self._last_strike.nodes if self._last_strike else (cue_node,),
        }
        # The node of the cue, or the last known leader, may not be among the cluster's current nodes.
        return tuple(target for target in targets[reaction.aim] if target in everyone), settings

    def _seated(self, step: Step) -> tuple[tuple[int, ...], dict[str, Any]]:
        """Return the nodes in a step's seats and its settings, like `_choose_targets`."""
        nodes = [self._circle[seat % len(self._circle)] for seat in step.seats]
        if step.aim is Aim.LINK and nodes[1:]:
            return (nodes[0],), step.settings | {"peers": nodes[1:]}
        return tuple(sorted(set(nodes))), step.settings

    def _has_conflict(self, fault: Fault, nodes: tuple[int, ...]) -> bool:
        """Return whether an active fault is the same as this one, or suspends a node that this one would suspend."""
        ongoing = [(strike.fault, strike.nodes) for strike in self._active if not strike.over.is_set()]
        if (fault, nodes) in ongoing:
            return True
        would_suspend = not HALTING.isdisjoint(fault.traits)
        suspended = {node for strike in self._active if _suspends(strike) for node in strike.nodes}
        return would_suspend and not suspended.isdisjoint(nodes)

    def _is_too_costly(self, fault: Fault) -> bool:
        """Return whether the fault requires a restart, and restarts have used up their share of the time so far."""
        if self._storm.restart_share is None or Trait.STOPS_PROCESS not in fault.traits:
            return False
        return self._restarting_s > self._storm.restart_share * (self._loop.time() - self._began_at)

    def _is_safe_for_majority(self, fault: Fault, nodes: Sequence[int], cue: Cue) -> bool:
        """Return whether this is a periodic outage of a minority, and the cluster has recovered from earlier faults."""
        has_committed_well_after_heal = self._committed_at > self._healed_at + self._failover_s
        has_recovered = not self._active and has_committed_well_after_heal
        is_periodic_outage = cue.kind is CueKind.CLOCK and Trait.OUTAGE in fault.traits  # not timed to hit an event
        largest_minority = budget_of(len(self._cluster.membership.voters))
        return has_recovered and is_periodic_outage and len(nodes) <= largest_minority

    async def _execute(self, strike: Strike, outcome: RuleOutcome) -> None:
        """Run a strike until it is undone, and then emit the cues for the recovery of its nodes."""
        try:
            await self._inject(strike)
        except ClusterError as error:  # For example, the node has just exited.
            self._counted["faults_not_injected"] += 1
            self._last_error = str(error)
            outcome.note_obstacle(str(error))
            return
        finally:
            self._active.remove(strike)
            self._healed_at = self._loop.time()
        if strike.has_begun:
            self._counted["faults"] += 1
            self._has_effective_fault |= strike.took_effect
            outcome.note_injection()
        else:
            outcome.note_obstacle("the replay omitted it")
        if Trait.STOPS_PROCESS in strike.fault.traits:
            self._restarting_s += len(strike.nodes) * max(0, self._healed_at - strike.ended_at)
        if not strike.fault.takes_out:
            return
        for node in strike.nodes:
            self._on_cue(Cue(CueKind.RECOVERY, node, f"was back from the fault {strike.fault.name}"))


def reason_to_spare_majority(kinds: Sequence[str], cluster: Cluster) -> str:
    """Return why these kinds of fault must not hit a majority of this cluster, or "" if they may."""
    for kind in kinds:
        if reason := cluster.survival.objection(by_name(kind).traits):
            return reason
    return ""


def _has_vague_aim(rule: Reaction | Step) -> bool:
    """Return whether a rule's aim says nothing about the role of the node that it hits."""
    has_one_seat = isinstance(rule, Step) and len(rule.seats) == 1 and rule.aim is not Aim.LINK
    return has_one_seat or rule.aim in (Aim.ONE, Aim.OTHER, Aim.PREVIOUS)


def _circle_from(leader: int | None, everyone: Sequence[int]) -> list[int]:
    """Return the nodes in the order of their seats."""
    first = everyone.index(leader) if leader in everyone else 0
    return [*everyone[first:], *everyone[:first]]


def _minority_with(node: int, everyone: Sequence[int], rng: Rng) -> tuple[int, ...]:
    """Return a random minority of the largest possible size that includes this node."""
    others = [other for other in everyone if other != node]
    companions = max(0, budget_of(len(everyone)) - 1)  # The budget is the size of the largest minority.
    return tuple(sorted((node, *rng.sample(others, companions))))


def _suspends(strike: Strike) -> bool:
    """Return whether the fault keeps its targets stopped or frozen. A node that is restarting may be stopped again."""
    if Trait.FREEZES_PROCESS in strike.fault.traits:
        return True
    # `over` alone does not imply a restart: a brief fault can expire before it has begun, and then stop its targets.
    is_restarting = strike.has_begun and strike.over.is_set()
    return Trait.STOPS_PROCESS in strike.fault.traits and not is_restarting
