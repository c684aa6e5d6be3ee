"""The liveness checks after the faults: the cluster must elect a leader, converge and serve requests.

This is checked for a minimal connected quorum, then for all nodes, and again after a total power loss. Every wait has a
limit in virtual time and reports the last state that it saw. Finally, replicas are compared at equal indexes and every
acknowledged write is looked up.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial

from seatrial.history import OpType
from seatrial.server.raft.quorum import majority_size
from seatrial.simtest.core import membership_faults
from seatrial.simtest.core.apply import Request
from seatrial.simtest.core.cluster import CoreCluster, NotReached
from seatrial.simtest.core.host import Host
from seatrial.simtest.core.machine import Command, decode

PROBE_RETRY_US = 200_000
_PROBE_SESSION = 1_000_000  # the first session id for probes; clients use small ids


def patience_us(cluster: CoreCluster) -> int:
    """Return the time allowed for recovery. It is generous, because this tests liveness and not speed."""
    case = cluster.case
    return 20_000_000 + 60 * case.raft.election_timeout_us + 500 * case.disk.sync_us[1] + 500 * case.network.delay_us[1]


# -- the nodes that must recover ---------------------------------------------------------------------------------------


def connected_core(cluster: CoreCluster) -> list[int]:
    """Return a small random set of nodes that forms a quorum.

    Running nodes may disagree about the configuration, so the set contains a majority of each one's voters.
    """
    order = sorted(cluster.hosts)
    cluster.world.stream("core").shuffle(order)
    configurations = [host.node.configuration for host in cluster.hosts.values() if host.up]
    groups = [group for one in configurations for group in (one.voters, one.voters_outgoing)]
    core: list[int] = []
    for node_id in order:
        if any(node_id in group and len({*core} & {*group}) < majority_size(len(group)) for group in groups):
            core.append(node_id)
    return sorted(core)


def members_in(cluster: CoreCluster, nodes: Iterable[int]) -> list[Host]:
    """Return the hosts that must catch up with the leader among `nodes`.

    These are the nodes in `nodes` that belong to that leader's configuration. Without a leader, the list is empty.
    """
    leader = cluster.leader(nodes)
    if leader is None:
        return []
    configuration = leader.node.configuration
    named = {*configuration.voters, *configuration.voters_outgoing, *configuration.learners}
    return [cluster.hosts[node_id] for node_id in nodes if node_id in named]


def has_converged(cluster: CoreCluster, nodes: Iterable[int]) -> bool:
    """Return whether one of the nodes is leader and all members among them have applied its whole log."""
    leader = cluster.leader(nodes)
    if leader is None or leader.core.log.commit_index != leader.core.log.last_index:
        return False
    hosts = members_in(cluster, nodes)
    last = leader.core.log.last_index
    return bool(hosts) and all(host.up and host.machine.applied_index == last for host in hosts)


def recover(cluster: CoreCluster, nodes: Sequence[int]) -> None:
    """Wait until these nodes elect a leader, converge and serve requests. Raises NotReached."""
    within = patience_us(cluster)
    cluster.run_until(lambda: all(client.is_idle for client in cluster.clients), within_us=within)
    cluster.run_until(lambda: has_converged(cluster, nodes), within_us=within, step_us=20_000)
    probes = [Probe(cluster, nodes, host, key=0, writes=True) for host in members_in(cluster, nodes)[:1]]
    cluster.run_until(lambda: all(probe.done for probe in probes), within_us=within)
    keys = range(cluster.case.load.keys)
    members = members_in(cluster, nodes)
    reads = [Probe(cluster, nodes, host, key=key, writes=False) for host in members for key in keys]
    cluster.run_until(lambda: all(probe.done for probe in reads), within_us=within)
    cluster.run_until(lambda: has_converged(cluster, nodes), within_us=within, step_us=20_000)


def await_end_of_changes(cluster: CoreCluster) -> None:
    """Wait until the cluster has a leader that is not about to leave joint consensus automatically.

    This covers changes that an earlier leader started. Raises NotReached on timeout.
    """

    def is_over() -> bool:
        leader = cluster.leader()
        return leader is not None and not membership_faults.leaves_by_itself(leader.node.configuration)

    try:
        cluster.run_until(is_over, within_us=patience_us(cluster))
    except NotReached as late:
        raise NotReached(f"the cluster never left joint consensus: {late}") from None


def change_members_again(cluster: CoreCluster) -> None:
    """If the membership was changed, verify that it can be changed again. Raises NotReached."""
    if not cluster.ledger.configuration_index:
        return
    try:
        for step in membership_faults.once_more(cluster):
            cluster.run_until(partial(membership_faults.is_done, step, cluster), within_us=patience_us(cluster))
    except NotReached as late:
        raise NotReached(f"the cluster accepts no further membership change: {late}") from None


class Probe:
    """One write or read that is retried until it succeeds, and is recorded in the history."""

    def __init__(self, cluster: CoreCluster, nodes: Sequence[int], host: Host, *, key: int, writes: bool) -> None:
        self._cluster = cluster
        self._nodes = nodes
        self._host = host
        self.key = key
        self.writes = writes
        self.done = False
        recorder = cluster.recorder
        self._client = recorder.number()
        self._value = (_PROBE_SESSION + self._client) * 10_000_000 if writes else 0
        self._name = "write" if writes else "read"
        data = Command(_PROBE_SESSION + self._client, 1, key, self._value).encode(0) if writes else b""
        self._request = Request(key, data, self._answered)
        recorder.add(self._client, OpType.INVOKE, self._name, key, self._value, host.node_id)
        self._ask()

    def _ask(self, _: object = None) -> None:
        if self.done:
            return
        self._cluster.world.after(PROBE_RETRY_US, self._ask)
        if self.writes:
            self._host.submit(self._request)
        else:
            self._host.read(self._request)

    def _answered(self, request: Request, node_id: int, result: int | None) -> None:
        if self.done:
            return
        if result is None:
            self._host = self._cluster.leader(self._nodes) or self._host  # after a rejection, retry at the leader
            return
        self.done = True
        recorder = self._cluster.recorder
        if self.writes:
            recorder.acknowledged.append((result, self.key, self._value))
        recorder.counts["ok"] += 1
        value = self._value if self.writes else result
        recorder.add(self._client, OpType.OK, self._name, self.key, value, node_id)


# -- final state checks ------------------------------------------------------------------------------------------------


def compare_replicas(cluster: CoreCluster) -> None:
    """Check that replicas at the same index have the same state. Raises SafetyViolation."""
    states: dict[int, tuple[int, bytes]] = {}
    for host in cluster.hosts.values():
        if not host.up or not host.machine.applied_index:
            continue
        state = host.machine.snapshot()
        first, expected = states.setdefault(host.machine.applied_index, (host.node_id, state))
        if state != expected:
            raise cluster.ledger.broken(
                "replicas-differ",
                f"nodes {first} and {host.node_id} have different states, although both have applied "
                f"{host.machine.applied_index} entries",
            )


def find_acknowledged(cluster: CoreCluster) -> None:
    """Check that every acknowledged write is in the log at its reported index. Raises SafetyViolation."""
    ledger = cluster.ledger
    for index, key, value in cluster.recorder.acknowledged:
        entry = ledger.entries[index] if index <= ledger.committed else None
        command = None if entry is None or entry.kind else decode(entry.data)
        if command is None or (command.key, command.value) != (key, value):
            raise ledger.broken(
                "lost-write",
                f"the write of {value} to {key} was acknowledged at index {index}, but that index holds {entry}",
            )
