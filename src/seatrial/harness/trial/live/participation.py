"""Observes which nodes serve clients, store their writes, follow the same leader and exchange data."""

from __future__ import annotations

import asyncio
import time
from collections import Counter, defaultdict
from collections.abc import Collection
from dataclasses import replace
from typing import Final

from seatrial.harness.cluster.connectivity import Link
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.environments.local.open_files import open_for_writing
from seatrial.harness.environments.local.process_tree import family
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.trial.judge.participation import Participation, Signs, Stance
from seatrial.harness.trial.judge.stored_writes import Storage, WrittenKeys, storage_in
from seatrial.history import Op, OpType, StatusSample

WAIT_AFTER_FAULTS_S: Final = 5.0  # in real time, because each trial of a search may have to wait
WAIT_SHARES: Final = (1 / 32, 1 / 32, 1 / 16, 1 / 8, 1 / 4, 1 / 2)  # The nodes are examined after each of these.


class Stances:
    """A summary of the nodes' statuses."""

    def __init__(self) -> None:
        self._leaders: defaultdict[str, dict[int, set[int]]] = defaultdict(dict)  # by group and reporting node
        self._first: dict[tuple[int, str, int | None, str], object] = {}
        self._changing: set[int] = set()
        self._has_advanced: dict[str, bool] = {}  # for each group that reports a position or a digest
        # The last digest of each replica that reports one only after the load, so that no change can be seen.
        self._requested_digests: dict[tuple[int, str], str | None] = {}

    def add(self, sample: StatusSample) -> None:
        if sample.role is None:
            return
        named = self._leaders[sample.group].setdefault(sample.node, set())
        if sample.leader is not None:
            named.add(sample.leader)
        replica = sample.node, sample.group
        if sample.digest is None:
            self._requested_digests.setdefault(replica, None)
        elif replica in self._requested_digests:
            self._requested_digests[replica] = sample.digest
        # The term and the leader are missing here. A node raises one by itself, and may learn the other from a refusal.
        state = {"committed": sample.commit_index, "applied": sample.last_applied, "digest": sample.digest}
        for name, value in state.items():
            if value is not None:
                has_changed = self._note(sample, name, value)
                self._has_advanced[sample.group] = has_changed or self._has_advanced.get(sample.group, False)

    def _note(self, sample: StatusSample, name: str, value: object) -> bool:
        """Record a field of a status. Return whether it has changed since the node's start."""
        has_changed = self._first.setdefault((sample.node, sample.group, sample.incarnation, name), value) != value
        if has_changed:
            self._changing.add(sample.node)
        return has_changed

    def _has_digest_of(self, node: int, serving: Collection[int]) -> bool:
        digests = self._requested_digests.items()
        served = {(group, digest) for (other, group), digest in digests if other in serving}
        return any(digest and self._requested_digests.get((node, group)) == digest for group, digest in served)

    def has_only_idle_shards(self, node: int, serving: Collection[int]) -> bool:
        """Return whether a node knows the leader of some shard, and none of its shards got a write."""
        shards = {group: leaders for group, leaders in self._leaders.items() if node in leaders}
        for group, leaders in shards.items():
            has_serving_node = not leaders.keys().isdisjoint(serving)
            if self._has_advanced.get(group, has_serving_node):
                return False
        return any(leaders[node] for leaders in shards.values())

    def of(self, node: int, serving: Collection[int]) -> Stance:
        stances = {_stance_in(group, node, serving) for group in self._leaders.values()} - {Stance.NONE}
        has_other_leader = any(group.get(node) for group in self._leaders.values())
        if stances == {Stance.DISSENTS} and (has_other_leader or node not in self._changing):
            return Stance.DISSENTS
        if node in self._changing or self._has_digest_of(node, serving):
            return Stance.FOLLOWS
        return Stance.AGREES if stances else Stance.NONE


def _stance_in(leaders: dict[int, set[int]], node: int, serving: Collection[int]) -> Stance:
    accepted = {leader for server in serving for leader in leaders.get(server, ())}
    if node not in leaders or not accepted:
        return Stance.NONE
    for _ in leaders:  # In a cascade, a replica names the replica from which it copies.
        accepted |= {other for other, named in leaders.items() if named & accepted}
    if leaders[node]:
        return Stance.AGREES if leaders[node] & accepted else Stance.DISSENTS
    followers_name_leader = any(named - {other} for other, named in leaders.items())
    return Stance.DISSENTS if followers_name_leader else Stance.NONE


class ParticipationWatch:
    """The observer of one run, which is created when the load begins."""

    def __init__(self, cluster: ProcessCluster, plan: FaultPlan) -> None:
        self._cluster = cluster
        self._plan = plan
        self._began_ns = time.time_ns()
        self.stances = Stances()
        self._serving: set[int | None] = set()  # None: a client chose its node itself
        self._keys = WrittenKeys()
        self._with_keys: set[int] = set()  # A later look may miss the keys, while the node rewrites its file.
        self._is_traffic_known = True
        self._carried_at_start: Counter[Link] = Counter()

    @property
    def _applies(self) -> bool:
        driver = self._cluster.driver
        has_other_services = driver.companions or driver.named_nodes  # The nodes may talk only to those.
        return len(self._cluster.nodes) > 1 and not has_other_services

    def add(self, op: Op) -> None:
        """Take the next event of the history."""
        self._keys.add(op)
        if op.type is OpType.OK:
            self._serving.add(op.node)

    async def note_start(self) -> None:
        """Set aside the traffic before the load, which may be no more than a refused request to join."""
        if self._applies:
            self._carried_at_start = await self._traffic()

    def has_unproven_nodes(self) -> bool:
        return self._applies and any(not signs.is_member for signs in self._signs().values())

    async def seems_silent(self) -> bool:
        return self._applies and not (await self._traffic()).total()

    async def finish(self, timeout_s: float, *, has_direct_traffic: bool, is_cut_short: bool) -> Participation | None:
        """Examine the nodes after the last request. Wait while one withholds VALID, because it may copy lazily."""
        if not self._applies:
            return None
        self._is_traffic_known &= not has_direct_traffic
        if self._plan.faults and not self._cluster.has_engine:
            timeout_s = min(timeout_s, WAIT_AFTER_FAULTS_S)
        seen = await self._observe()
        for share in WAIT_SHARES:
            if is_cut_short or not seen.is_worth_waiting():
                break
            await asyncio.sleep(share * timeout_s)
            seen = await self._observe()
        return replace(seen, is_cut_short=is_cut_short)

    async def _traffic(self) -> Counter[Link]:
        """Return the bytes since `note_start`, for the links that have carried any."""
        try:
            carried = await self._cluster.carried_bytes()
        except ClusterError:
            carried = None
        self._is_traffic_known &= carried is not None
        return (carried or Counter()) - self._carried_at_start

    async def _observe(self) -> Participation:
        carried = await self._traffic()
        return Participation(
            nodes={node: replace(signs, peers=_peers_of(node, carried)) for node, signs in self._signs().items()},
            is_traffic_known=self._is_traffic_known,
            is_silent=self._is_traffic_known and not carried,
        )

    def _expects_writes(self, node: int, serving: Collection[int]) -> bool:
        driver = self._cluster.driver
        if node in driver.witnesses:
            return False
        return not (driver.sharded and self.stances.has_only_idle_shards(node, serving))

    def _signs(self) -> dict[int, Signs]:
        """Return the signs apart from the traffic. Files are read only if requests and statuses leave a doubt."""
        running = self._cluster.running()
        serving = [node for node in self._cluster.nodes if node in self._serving]
        if None in self._serving or not serving:
            return {}
        nodes = {
            node: Signs(
                has_served=node in serving,
                stance=self.stances.of(node, serving),
                expects_writes=self._expects_writes(node, serving),
                was_restarted=self._cluster.node_state(node).incarnation > 1,
            )
            for node in sorted({*running, *serving})
        }
        if all(signs.is_member for signs in nodes.values()):
            return nodes
        files = {node: open_for_writing(family(self._cluster.node_state(node).pid)).identities for node in running}
        of_servers = {file for node in serving for file in files.get(node, ())}
        for node, signs in nodes.items():
            storage = storage_in(self._cluster.data_directory(node), self._keys.to_find_on(node), self._began_ns)
            if storage is Storage.KEYS or node in self._with_keys:
                self._with_keys.add(node)
                storage = Storage.KEYS
            nodes[node] = replace(signs, storage=storage, shares_files=not of_servers.isdisjoint(files.get(node, ())))
        return nodes


def _peers_of(node: int, carried: Counter[Link]) -> list[int]:
    ends = {end for link in carried if node in link for end in link}
    return sorted(ends - {node})
