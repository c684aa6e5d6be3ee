"""Generates the plain scenarios of the checklist. Each waits for what it is meant to show, up to a deadline.

Invariant: a scenario has only the requested faults, and raises `Impossible` if the scope does not allow it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from msgspec import structs

from seatrial.fault_traits import Trait
from seatrial.harness.cluster.status import majority_of
from seatrial.harness.cluster.survival import total_crash_of
from seatrial.harness.faults.episodes import (
    ARMED_US,
    FAILOVERS,
    Episode,
    Scope,
    beyond_budget,
    end_us,
    is_crash,
    is_cut,
    untargeted,
    without_delivery,
)
from seatrial.harness.faults.machine import FailCall, ShortWrite, SlowDisk
from seatrial.harness.faults.network import Latency, OneWayCut, Partition
from seatrial.harness.faults.operations import Maintenance, ReplaceNode
from seatrial.harness.faults.plan import SECOND_US, Choice, FaultPlan, Load, PlannedFault
from seatrial.harness.faults.process import KillAll, Restart
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.targets import Target
from seatrial.harness.faults.triggers import SnapshotWait, Trigger

WITNESS: Final = "witness"
PROMOTION: Final = "promotion"
WRITES: Final = 10  # before a fault, and again during it
PATIENCE_US: Final = 15 * SECOND_US  # for writes that the system has not promised
DOWN_US: Final = 200_000
SLOW_US: Final = 300_000  # No sync ends in this time before a power failure.
FEW_WRITES: Final = 200
ENOUGH_WRITES: Final = 1_200  # Small stores often take a snapshot after a fixed 1,000 entries.
MORE_WRITES: Final = 5_500  # openraft takes a snapshot after 5,000 entries.
# hashicorp/raft takes a snapshot after 8,192 entries, but keeps the last 10,240. It looks every 120 to 240 s.
MANY_WRITES: Final = 12_000
TIMER_US: Final = 250 * SECOND_US
# A slower system gets fewer writes. Virtual time costs less than real time.
WRITES_PER_S_MIN: Final = 200
WRITES_PER_VIRTUAL_S_MIN: Final = 50
SNAPSHOT_OPERATIONS: Final = ("snap", "compact", "checkpoint")
FAILED_LEADERS: Final = 3
FEW: Final = 3  # writes, of which one may have been in flight before a fault
UNCOMMITTED_WRITES: Final = 6
STALE_WRITES: Final = 60  # They must outnumber those that the successor commits.
SPLIT_NODES: Final = 4
# These times are in failover times.
UNNOTICED: Final = 0.1  # A node is cut off so briefly that the others hold no election.
FOLLOWER_DELAYS: Final = (0.25, 0.6)  # in each direction
LEADER_DELAY: Final = 0.15
LATE_WRITE: Final = 0.5  # A follower may get its entries only with a heartbeat, or store them on a timer.
SPLIT: Final = 2.5

Nodes = Target | tuple[int, ...]


class Impossible(Exception):
    """The scope does not allow a scenario. The message gives the reason, and the setting that would allow it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Effort:
    """The fewest and the most writes for a snapshot, the wait after them, and whether a follower misses them."""

    writes: int = FEW_WRITES
    writes_max: int = FEW_WRITES
    wait_us: int = 0
    has_absence: bool = True


def no_fault(scope: Scope) -> list[Episode]:
    return []


def follower_down(scope: Scope) -> list[Episode]:
    """Stop a follower. If the leader is unknown, one node stops twice, and is a follower the second time."""
    _require_spare_node(scope)
    kind = _required(_kind(scope, is_crash, Target.FOLLOWER), "kill")
    last = (scope.setting.nodes,)
    targets: list[Nodes] = [Target.FOLLOWER] if scope.setting.finds_leader else [last, last]
    return [*_outages(scope, kind, targets), *_witness(scope)]


def leader_killed(scope: Scope) -> list[Episode]:
    _require_spare_node(scope)
    return _outages(scope, _required(_kind(scope, _is_abrupt, Target.LEADER), "kill"), _leaders(scope))


def leader_partitioned(scope: Scope) -> list[Episode]:
    _require_spare_node(scope)
    kind = _required(_kind(scope, is_cut, Target.LEADER), "partition")
    return [*_outages(scope, kind, _leaders(scope)), *_witness(scope)]


def minority_written(scope: Scope) -> list[Episode]:
    """Cut the leader off while each write has a key of its own, so that none hides the loss of another."""
    _require_three_nodes(scope)
    kind = _required(_kind(scope, is_cut, Target.LEADER), "partition")
    cuts = [without_delivery(_outage(scope, kind, target, _patience_us(scope))) for target in _leaders(scope)]
    return [Episode(faults=[cut], load=Load.SINGLE_WRITES) for cut in cuts]


def all_restarted(scope: Scope) -> list[Episode]:
    return [Episode(faults=[_after_writes(scope, _restart(scope))], load=Load.STEADY)]


def all_without_power(scope: Scope) -> list[Episode]:
    """Cut the power, and then again while syncs are slow. That loses a write which is acknowledged before its sync."""
    kind = _required(_kind(scope, lambda choice: choice.has(Trait.LOSES_UNSYNCED_DATA), Target.ALL), "power-failure")
    crash = _crash_of_all(scope, kind)
    episodes = [Episode(faults=[_after_writes(scope, crash)], load=Load.STEADY)]
    if Choice(SlowDisk.name) in scope.choices:
        settings = {"delay_ms": 2 * SLOW_US // 1000}
        slow = PlannedFault(
            at_us=0, duration_us=SLOW_US + ARMED_US, kind=SlowDisk.name, target=Target.ALL, settings=settings
        )
        episodes.append(Episode(faults=[slow, replace(crash, at_us=SLOW_US)], load=Load.STEADY))
    return episodes


def member_replaced(scope: Scope, effort: Effort | None = None) -> list[Episode]:
    """With an `effort`, first write until there is a snapshot, which the new member then needs."""
    _require_three_nodes(scope)
    kind = _kind(scope, lambda choice: choice.is_a(ReplaceNode), Target.FOLLOWER)
    if kind is None:
        raise Impossible(
            "it requires a status, the operations add_member and remove_member, and the fault replace-node"
        )
    replacement = _outage(scope, kind, _follower(scope), _patience_us(scope))
    faults = [_after_writes(scope, replacement)]
    if effort is not None:
        faults = [*_snapshot_operations(scope), _after_snapshot(scope, replacement, effort)]
    return [Episode(faults=faults, load=Load.STEADY), *(_promotion(scope) or _witness(scope))]


def snapshot_used(scope: Scope, effort: Effort | None = None) -> list[Episode]:
    """Write until there is a snapshot, if possible while a follower is away. Then restart all nodes, if possible."""
    setting, effort = scope.setting, effort or Effort()
    kind = _kind(scope, lambda choice: is_crash(choice) or is_cut(choice), Target.FOLLOWER)
    restarts = []
    with suppress(Impossible):  # The item then says that it lacks the restart.
        restarts.append(Episode(faults=[_restart(scope)], load=Load.STEADY))
    can_spare_a_node = setting.nodes >= 3 and setting.may_spare_a_node and not setting.writes_need_all_nodes
    only_restarts = bool(restarts) and not effort.has_absence
    if kind is None or not can_spare_a_node or only_restarts:
        restart = _after_snapshot(scope, _restart(scope), effort)
        return [Episode(faults=[*_snapshot_operations(scope), restart], load=Load.BACKLOG)]
    seen, limit_us = _snapshot_seen(scope, effort)
    absence = PlannedFault(at_us=ARMED_US, duration_us=limit_us, kind=kind, target=_follower(scope), until=seen)
    episode = Episode(faults=[*_snapshot_operations(scope), without_delivery(absence)], load=Load.BACKLOG)
    promotion = _promotion(scope)
    # Real processes run the costly systems. Without a position, only a promotion shows that the follower has caught up.
    optional = promotion if setting.has_engine else [*map(_requiring_snapshot, promotion)]
    return [episode, *(optional if setting.tells_state else promotion), *restarts, *optional]


def _snapshot_seen(scope: Scope, effort: Effort) -> tuple[Trigger, int]:
    """Return the trigger that waits for a snapshot, and the longest time for that wait."""
    wait = SnapshotWait(writes_max=effort.writes_max, wait_us=effort.wait_us)
    writes_per_s = WRITES_PER_VIRTUAL_S_MIN if scope.setting.has_engine else WRITES_PER_S_MIN
    limit_us = _patience_us(scope) + effort.writes_max * SECOND_US // writes_per_s + effort.wait_us
    return Trigger(writes=effort.writes, snapshot=wait, delay_us=scope.setting.failover_us), limit_us


def _after_snapshot(scope: Scope, fault: PlannedFault, effort: Effort) -> PlannedFault:
    seen, limit_us = _snapshot_seen(scope, effort)
    return replace(fault, at_us=ARMED_US, when=structs.replace(seen, within_us=limit_us, otherwise="inject"))


def quorum_lost(scope: Scope) -> list[Episode]:
    """Leave a minority with the leader for a while, twice. The second time, it stops just before the others return.

    A write that the minority has acknowledged alone is then lost, because the others serve without it.
    """
    _require_spare_node(scope)
    setting, kind = scope.setting, _crash_of_majority(scope)
    majority = Target.FOLLOWERS if setting.finds_leader else tuple(range(1, majority_of(setting.nodes) + 1))
    loss = beyond_budget(PlannedFault(at_us=0, duration_us=setting.failover_us, kind=kind, target=majority))
    rest = replace(_brief_outage(scope, kind, Target.ALL), at_us=loss.duration_us - ARMED_US)
    return [
        Episode(faults=[_after_writes(scope, loss)], load=Load.SINGLE_WRITES),
        Episode(faults=[loss, beyond_budget(rest)], load=Load.SINGLE_WRITES),
    ]


def leader_killed_with_tail(scope: Scope) -> list[Episode]:
    """Kill a leader that has just been sent writes which it cannot commit.

    First the other nodes never get these entries. Then they get them, but their replies do not reach the leader.
    """
    _require_spare_node(scope)
    kill = _required(_kind(scope, _is_abrupt, Target.LEADER), "kill")
    cut = _required(_kind(scope, is_cut, Target.LEADER), "partition")
    cut_us = round(UNNOTICED * scope.setting.failover_us)
    crash = replace(_brief_outage(scope, kill, Target.SAME), at_us=cut_us, over_budget=True)
    episodes = []
    for target in _leaders(scope):
        both_ways = PlannedFault(at_us=0, duration_us=cut_us + ARMED_US, kind=cut, target=target)
        cuts = [without_delivery(both_ways)]
        if Choice(OneWayCut.name) in scope.choices:
            cuts.append(replace(both_ways, kind=OneWayCut.name, settings={"direction": "in"}))
        episodes += [Episode(faults=[replace(one, flood=UNCOMMITTED_WRITES), crash], load=Load.STEADY) for one in cuts]
    return episodes


def leader_and_follower_killed(scope: Scope) -> list[Episode]:
    """Kill both at once. If the leader is unknown, kill pairs of nodes until each node has been in one."""
    _require_spare_node(scope)
    setting = scope.setting
    if setting.nodes - 2 >= majority_of(setting.nodes):
        kind = _required(_kind(scope, _is_abrupt, Target.LEADER), "kill")
        outage = _outage(scope, kind, Target.LEADER, _patience_us(scope))
    else:
        kind = _crash_of_majority(scope)
        outage = PlannedFault(at_us=0, duration_us=2 * setting.failover_us, kind=kind, target=Target.LEADER)
    pairs: list[Nodes] = [(node, node % setting.nodes + 1) for node in range(1, setting.nodes + 1, 2)]
    targets = [Target.LEADER_AND_FOLLOWER] if setting.finds_leader else pairs
    kills = [_after_writes(scope, beyond_budget(replace(outage, target=target))) for target in targets]
    return [Episode(faults=[kill], load=Load.SINGLE_WRITES) for kill in kills]


def leaders_killed(scope: Scope) -> list[Episode]:
    """Kill each leader as soon as it has acknowledged a few writes and its predecessor has restarted.

    Followers may still acknowledge writes that they had relayed before a kill, so those must not suffice to end it.
    """
    _require_spare_node(scope)
    kind = _required(_kind(scope, _is_abrupt, Target.LEADER), "kill")
    until = Trigger(writes=WRITES, patient=True, elsewhere=True, after_us=DOWN_US)
    wait_us, load = _wait_for_successor(scope)
    outages = [replace(_outage(scope, kind, target, wait_us), until=until) for target in _leaders(scope)]
    kills = [_after_writes(scope, outage, 1) for outage in FAILED_LEADERS * outages]
    return [Episode(faults=_one_after_another(kills), load=load)]


def _wait_for_successor(scope: Scope) -> tuple[int, Load]:
    """Return the longest outage of a leader in a quick series, and the load. If a stall is a bug, both can show it."""
    if scope.setting.majority_wait_us:
        return scope.setting.judged_outage_us, Load.SERVED_SINGLE_WRITES
    return _patience_us(scope), Load.SINGLE_WRITES


def stale_log_campaigns(scope: Scope) -> list[Episode]:
    """Cut off a leader with many uncommitted writes, and kill its successor just before it returns.

    Its log is then the longest, but it must lose the election, and must discard those entries. The second time, it
    restarts while it is cut off, so that it already campaigns when it returns.
    """
    _require_spare_node(scope)
    setting, kill = scope.setting, _crash_of_majority(scope)
    cut = _required(_kind(scope, is_cut, Target.LEADER), "partition")
    if not setting.has_registers:
        raise Impossible("it requires the workload kv or set")
    wait_us, load = _wait_for_successor(scope)
    moment_us = round(UNNOTICED * setting.failover_us)
    # The same writes start the crash of the new leader and, a moment later, end the outage of the former one.
    when = Trigger(writes=FEW, patient=True, after_us=moment_us, elsewhere=True, within_us=wait_us)
    until = Trigger(writes=FEW, patient=True, after_us=moment_us, elsewhere=True, delay_us=moment_us)
    # A probe for the leader would take longer than that moment, so the node that acknowledged the write stands for it.
    successor: Nodes = Target.LEADER if setting.tells_leader else Target.TRIGGER
    crash = PlannedFault(at_us=ARMED_US, duration_us=wait_us, kind=kill, target=successor, when=when, until=until)
    crash = beyond_budget(crash)
    restart = PlannedFault(at_us=moment_us, duration_us=ARMED_US, kind=kill, target=Target.SAME, over_budget=True)
    before, leaders, crashes = [], _leaders(scope), [crash]
    if setting.nodes == 3 and not setting.finds_leader:
        # Node 3 is made to lead. Either of the others may succeed it, so node 1 stays down and node 2 restarts.
        before, leaders, successor = [_election_of_last_node(scope, kill)], [(3,)], (2,)
        crashes = [replace(crash, target=(1,)), replace(crash, target=successor, duration_us=ARMED_US, until=None)]
    plain = list(crashes)
    if setting.nodes == 3 and not setting.tells_digest:  # Only the former leader can then win, and show its data.
        any_writes = structs.replace(when, after_us=0, elsewhere=False)  # A node that has only restarted may lead.
        plain.append(replace(crash, at_us=wait_us, target=successor, when=any_writes))
    # The crashes are armed during the restart, because a slow one outlasts the election and its first writes.
    with_restart = [restart, *(replace(fault, at_us=moment_us + ARMED_US // 2) for fault in crashes)]
    episodes = []
    for target in leaders:
        stale = PlannedFault(at_us=0, duration_us=wait_us, kind=cut, target=target, until=until, flood=STALE_WRITES)
        for then in (plain, with_restart):
            episodes += [*before, Episode(faults=[without_delivery(stale), *then], load=load)]
    return episodes


def split_evenly(scope: Scope) -> list[Episode]:
    """Split four nodes in halves, neither of which is a majority. Then do so again, and make both halves campaign."""
    _require_spare_node(scope)
    setting = scope.setting
    cut = _required(Partition.name if Choice(Partition.name) in scope.choices else None, Partition.name)
    half = Target.LEADER_AND_FOLLOWER if setting.finds_leader else (1, 2)
    split = PlannedFault(at_us=0, duration_us=round(SPLIT * setting.failover_us), kind=cut, target=half)
    split = beyond_budget(without_delivery(split))
    episodes = [Episode(faults=[split], load=Load.SINGLE_WRITES)]
    with suppress(Impossible):
        restart = PlannedFault(at_us=ARMED_US, duration_us=ARMED_US, kind=_crash_of_majority(scope), target=Target.SAME)
        episodes.append(Episode(name=WITNESS, faults=[split, beyond_budget(restart)], load=Load.SINGLE_WRITES))
    return episodes


def writes_failed(scope: Scope) -> list[Episode]:
    return _damaged_logs(scope, FailCall.name, restarts=1, renames=True)


def writes_cut_short(scope: Scope) -> list[Episode]:
    """Restart twice, because a node that keeps a torn record loses only what it appends after its first restart."""
    return _damaged_logs(scope, ShortWrite.name, restarts=2)


def _damaged_logs(scope: Scope, kind: str, *, restarts: int, **settings: object) -> list[Episode]:
    """Hit the writes of each node in turn, so that no intact replica hides a loss. Then restart all nodes."""
    _required(kind if Choice(kind) in scope.choices else None, kind)
    limit_us, settings = scope.setting.failover_us, {"times": 0, **settings}
    until = Trigger(writes=FEW, patient=True, after_us=round(LATE_WRITE * limit_us))
    damages = [
        PlannedFault(at_us=0, duration_us=limit_us, kind=kind, target=node, settings=settings, until=until)
        for node in _each_node(scope)
    ]
    faults = [_after_writes(scope, fault, FEW) for fault in (*damages, *restarts * [_restart(scope)])]
    return [Episode(faults=_one_after_another(faults), load=Load.SINGLE_WRITES)]


def replies_late(scope: Scope) -> list[Episode]:
    """Delay the links of a follower, and then those of the leader, so that a node may send a change again.

    Declared operations are compared with twins only if each delay has its own episode, which costs further checks.
    """
    _require_three_nodes(scope)
    kind = _required(_kind(scope, lambda choice: choice.is_a(Latency), Target.FOLLOWER), Latency.name)
    failover_us = scope.setting.failover_us
    followers = [Target.FOLLOWER] if scope.setting.finds_leader else _each_node(scope)[-2:]
    delays: list[tuple[Nodes, float]] = [(target, delay) for target in followers for delay in FOLLOWER_DELAYS]
    if scope.setting.finds_leader:
        delays.append((Target.LEADER, LEADER_DELAY))
    faults = []
    for target, delay in delays:
        settings = {"latency_ms": round(delay * failover_us / 1000), "jitter_ms": 0}
        duration_us = round(2 * delay * failover_us) + SECOND_US
        faults.append(PlannedFault(at_us=0, duration_us=duration_us, kind=kind, target=target, settings=settings))
    groups = [[fault] for fault in faults] if scope.setting.has_operations else [_one_after_another(faults)]
    return [Episode(faults=group, load=Load.ONE_KEY) for group in groups]


def large_value_replicated(scope: Scope) -> list[Episode]:
    _require_spare_node(scope)
    if not scope.setting.has_registers:
        raise Impossible("it requires the workload kv or set")
    kind = _required(_kind(scope, _is_abrupt, Target.LEADER), "kill")
    return [Episode(faults=[_brief_outage(scope, kind, target)], load=Load.LARGE_VALUE) for target in _leaders(scope)]


def _one_after_another(faults: Sequence[PlannedFault]) -> list[PlannedFault]:
    planned: list[PlannedFault] = []
    for fault in faults:
        planned.append(replace(fault, at_us=end_us(planned) + ARMED_US if planned else 0))
    return planned


def _requiring_snapshot(episode: Episode) -> Episode:
    return replace(episode, faults=[replace(fault, requires_snapshot=True) for fault in episode.faults])


def is_auxiliary(fault: PlannedFault) -> bool:
    """Return whether a fault only helps to provoke or to show something, so that its item can do without it."""
    return fault.episode_name in (WITNESS, PROMOTION) or fault.kind in (Maintenance.name, SlowDisk.name)


def has_many_writes(plan: FaultPlan) -> bool:
    return any(fault.snapshot_wait.writes_max > ENOUGH_WRITES for fault in plan.faults if fault.snapshot_wait)


def _snapshot_operations(scope: Scope) -> list[PlannedFault]:
    """Plan the maintenance operations that may take a snapshot. Their triggers are armed before the writes begin."""
    if Choice(Maintenance.name) not in scope.choices:
        return []
    declared = scope.setting.maintenance
    likely = [name for name in declared if any(word in name.lower() for word in SNAPSHOT_OPERATIONS)]
    when = Trigger(writes=FEW_WRITES // 2, patient=True, within_us=_patience_us(scope), otherwise="inject")
    fault = PlannedFault(at_us=0, duration_us=2 * ARMED_US, kind=Maintenance.name, target=Target.ALL, when=when)
    return [replace(fault, settings={"operation": name}) for name in likely or declared]


def _witness(scope: Scope) -> list[Episode]:
    """Take a second of three nodes away, if no status can show that the first has caught up. Writes then need it.

    The second node is a follower if the leader is known, because the loss of the leader is another item.
    """
    setting = scope.setting
    kind = _kind(scope, lambda choice: is_crash(choice) or is_cut(choice), Target.FOLLOWER)
    if setting.tells_state or setting.nodes != 3 or kind is None:
        return []
    outage = _outage(scope, kind, Target.OTHER_FOLLOWER if setting.finds_leader else (1,), _second_outage_us(scope))
    return [Episode(name=WITNESS, faults=[outage], load=Load.STEADY)]


def _promotion(scope: Scope) -> list[Episode]:
    """Make the last of three nodes lead and answer reads, if no digest can show its contents."""
    setting = scope.setting
    kind = next(iter(untargeted(scope.choices, is_crash)), None)
    if setting.tells_digest or setting.nodes != 3:
        return []
    if kind is None or not setting.may_crash_all(kind):
        return []
    return [_election_of_last_node(scope, kind)]


def _election_of_last_node(scope: Scope, kind: str) -> Episode:
    """Let node 1 miss writes, and return only when node 2 is down. Of three nodes, only node 3 can then win."""
    wait_us, missed = _second_outage_us(scope), Trigger(writes=WRITES, patient=True)
    until = structs.replace(missed, elsewhere=True, delay_us=min(scope.setting.failover_us, SECOND_US))
    stale = PlannedFault(at_us=0, duration_us=wait_us, kind=kind, target=(1,), until=until)
    rival = replace(
        _outage(scope, kind, (2,), wait_us), at_us=ARMED_US, when=structs.replace(missed, within_us=wait_us)
    )
    return Episode(name=PROMOTION, faults=[stale, beyond_budget(rival)], load=Load.READ_BACK)


def _outages(scope: Scope, kind: str, targets: Sequence[Nodes]) -> list[Episode]:
    """Return an episode for each target. If the others must serve without it, it lasts long enough to judge that."""
    setting = scope.setting
    wait_us, load = _patience_us(scope), Load.STEADY
    if setting.majority_wait_us:
        wait_us, load = scope.setting.judged_outage_us, Load.SERVED
    first, *others = (_outage(scope, kind, target, wait_us) for target in targets)
    return [Episode(faults=[fault], load=load) for fault in (_after_writes(scope, first), *others)]


def _outage(scope: Scope, kind: str, target: Nodes, wait_us: int) -> PlannedFault:
    """Plan an outage that lasts until the other nodes have noticed it, and have then acknowledged writes."""
    until = Trigger(writes=WRITES, patient=True, elsewhere=True, after_us=scope.setting.failover_us)
    return PlannedFault(at_us=0, duration_us=wait_us, kind=kind, target=target, until=until)


def _brief_outage(scope: Scope, kind: str, target: Nodes) -> PlannedFault:
    """Plan an outage that ends as soon as the other nodes have acknowledged a few writes."""
    until = Trigger(writes=FEW, patient=True, elsewhere=True)
    return PlannedFault(at_us=0, duration_us=_patience_us(scope), kind=kind, target=target, until=until)


def _after_writes(scope: Scope, fault: PlannedFault, writes: int = WRITES) -> PlannedFault:
    return replace(fault, when=Trigger(writes=writes, patient=True, within_us=_patience_us(scope), otherwise="inject"))


def _restart(scope: Scope) -> PlannedFault:
    kind = _kind(scope, lambda choice: is_crash(choice) or choice.is_a(KillAll) or choice.is_a(Restart), Target.ALL)
    return _crash_of_all(scope, _required(kind, "kill"))


def _crash_of_all(scope: Scope, kind: str) -> PlannedFault:
    if not scope.setting.may_crash_all(kind):
        raise Impossible(f"survives_on_all_nodes lacks {total_crash_of(by_name(kind).traits)}")
    return beyond_budget(PlannedFault(at_us=0, duration_us=DOWN_US, kind=kind, target=Target.ALL))


def _crash_of_majority(scope: Scope) -> str:
    """Return a kind of crash that may hit a majority."""
    kind = _required(next(iter(untargeted(scope.choices, _is_abrupt)), None), "kill")
    return _crash_of_all(scope, kind).kind


def _patience_us(scope: Scope) -> int:
    return max(PATIENCE_US, FAILOVERS * scope.setting.failover_us)


def _second_outage_us(scope: Scope) -> int:
    """Return the wait for writes that need a node which has returned. A stall shows that it has not caught up."""
    return scope.setting.judged_outage_us if scope.setting.majority_wait_us else _patience_us(scope)


def _follower(scope: Scope) -> Nodes:
    """Return a follower, or the last node if the leader is unknown or a promotion must know the node."""
    return Target.FOLLOWER if scope.setting.finds_leader and not _promotion(scope) else (scope.setting.nodes,)


def _leaders(scope: Scope) -> list[Nodes]:
    """Return the leader, or each node in turn if it is unknown."""
    return [Target.LEADER] if scope.setting.finds_leader else _each_node(scope)


def _each_node(scope: Scope) -> list[Nodes]:
    return [(node,) for node in range(1, scope.setting.nodes + 1)]


def _is_abrupt(choice: Choice) -> bool:
    return is_crash(choice) and not choice.has(Trait.GRACEFUL)


def _kind(scope: Scope, is_wanted: Callable[[Choice], bool], target: Target) -> str | None:
    """Return the plainest of the requested faults that is wanted and may hit this target."""
    allowed = [Choice(choice.kind) for choice in scope.choices if choice.target in (None, target)]
    return next(iter(untargeted(allowed, is_wanted)), None)


def _required(kind: str | None, usual: str) -> str:
    if kind is None:
        raise Impossible(f"add {usual} to --faults")
    return kind


def _require_three_nodes(scope: Scope) -> None:
    if scope.setting.nodes < 3:
        raise Impossible("it requires --nodes 3 or more")


def _require_spare_node(scope: Scope) -> None:
    _require_three_nodes(scope)
    if not scope.setting.may_spare_a_node:
        raise Impossible("majority_serves is false")
    if scope.setting.writes_need_all_nodes:
        raise Impossible("the client of the declared operations waits for every node; add kv to --workload")
