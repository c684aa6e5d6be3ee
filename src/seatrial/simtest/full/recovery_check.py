"""The liveness checks at the end of a run.

After healing, the cluster must converge and then keep working without one of its nodes. Then every host loses power at
once and restarts, and the cluster must elect leaders, converge and serve requests. This phase also performs the final
reads that the checkers need.

Every wait has a deadline in virtual time, and a missed deadline is a violation that reports the last state seen. A node
whose disk was deliberately corrupted may refuse to serve, because the others suffice.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import starmap
from typing import Any, Final

from seatrial.harness.environments.simulated.server_host import ServerHost
from seatrial.server.broker import role_name
from seatrial.server.replication.replica import Replica
from seatrial.server.state.metadata import NodeState
from seatrial.sim.hosts import SimHost
from seatrial.simtest.full.cluster import Cluster
from seatrial.simtest.full.kafka_load import KafkaLoad
from seatrial.simtest.full.kv_load import KvLoad
from seatrial.simtest.full.workload_load import WorkloadLoad

FLUSH_US: Final = 4_500_000  # wait for in-flight operations, longer than any client's timeout
POWER_OFF_US: Final = 20_000
POLL_US: Final = 50_000
RECOVER_US: Final = 15_000_000
TIMEOUTS: Final = 30  # additional recovery time, in election timeouts
SERVE_S: Final = 20.0
JOINED: Final = frozenset({NodeState.VOTER, NodeState.JOINING, NodeState.LEARNER})


@dataclass
class RecoveryCheck:
    """The recovery phase of one run."""

    _cluster: Cluster
    _kafka: KafkaLoad
    _kv: KvLoad
    _workloads: Mapping[str, WorkloadLoad]
    _loads: Sequence[asyncio.Task[None]]

    def carry_out(self) -> None:
        self._end_load()
        if not self._lose_one():
            return
        self._cut_all_power()
        if self._becomes(self._not_converged, "the cluster did not recover from the final power loss"):
            if (too_little := self._keeps_too_little()) is not None:
                self._cluster.observer.report("deleted-too-much", too_little)
            self._serve()
            self._cluster.sample()

    def _becomes(self, complaint: Callable[[], str | None], otherwise: str) -> bool:
        """Run the simulation until a condition holds, and return whether it did so before the deadline.

        `complaint` returns None if the condition holds, and otherwise a description of the problem. On timeout, a
        liveness violation is reported with `otherwise` followed by that description.
        """
        deadline_us = self._cluster.world.now_us + RECOVER_US + TIMEOUTS * self._cluster.case.raft.election_timeout_us
        while (missing := complaint()) is not None:
            if self._cluster.world.now_us >= deadline_us:
                self._cluster.observer.report("liveness", f"{otherwise}: {missing}")
                self._cluster.sample()
                return False
            self._cluster.run_for(POLL_US)
        return True

    def _lose_one(self) -> bool:
        """Check that the cluster converges without a restart and then survives one crash. Return False on failure.

        The check is skipped if a disk is corrupted or there are fewer than three nodes.
        """
        expected = self._expected()
        if self._cluster.observer.damaged or len(expected) < 3:
            return True
        if not self._becomes(self._not_converged, "the cluster did not recover after the faults ended"):
            return False
        lost = self._cluster.nodes[self._cluster.world.stream("lost in the end").choice(expected)]
        lost.hold()
        lost.crash(power=False)
        led = self._becomes(self._not_led, f"node {lost.node_id} was stopped, and the others made no progress")
        lost.release()
        return led

    def _not_led(self) -> str | None:
        """Describe a group that has no leader although a majority of its voters is running, or return None."""
        for name, replicas in sorted(self._groups().items()):
            voters = next(iter(replicas.values())).node.configuration.voters
            present = sum(voter in replicas for voter in voters)
            if 2 * present > len(voters) and not any(replica.node.is_leader for replica in replicas.values()):
                return f"{name} has no leader: {_format_replicas(replicas)}"
        return None

    def _end_load(self) -> None:
        """Wait for in-flight operations, with the nodes in the state that the faults left them in."""
        deadline_us = self._cluster.world.now_us + FLUSH_US
        while self._cluster.world.now_us < deadline_us and not all(load.done() for load in self._loads):
            self._cluster.run_for(POLL_US)
        for load in self._loads:
            if not load.done():
                load.cancel()
            elif load.exception() is not None:
                self._cluster.observer.report("client-crash", f"a client failed: {load.exception()!r}")

    def _cut_all_power(self) -> None:
        self._cluster.observer.unreadable.clear()
        for server in self._cluster.nodes.values():
            server.crash(power=True)
        self._cluster.run_for(POWER_OFF_US)
        self._cluster.start()

    # ---- converging ------------------------------------------------------------------------------------------------

    def _expected(self) -> list[int]:
        """Return the host numbers of the nodes that must recover: the members whose disks were not corrupted."""
        members = self._members()
        nodes = self._cluster.nodes
        return [
            slot
            for slot, server in nodes.items()
            if server.node_id in members and server.node_id not in self._cluster.observer.damaged
        ]

    def _members(self) -> set[int]:
        """Return the members according to the newest metadata, or the initial members if no node has any."""
        brokers = [server.node.broker for server in self._cluster.nodes.values() if server.node is not None]
        known = [broker for broker in brokers if broker.metadata.nodes]
        if not known:
            return set(range(1, self._cluster.case.nodes + 1))
        metadata = max(known, key=lambda broker: broker.metadata_replica.last_applied).metadata
        return {int(n) for n, node in metadata.nodes.items() if node.state in JOINED}

    def _not_converged(self) -> str | None:
        """Describe what has not converged, or return None if every group has one leader and equal replicas."""
        for slot in self._expected():
            if complaint := self._not_well(self._cluster.nodes[slot]):
                return complaint
        groups = self._groups()
        missing = [name for name in ("metadata", "kv", *self._topics()) if name not in groups]
        if missing:
            return f"no replica of {', '.join(missing)} is open"
        return next(filter(None, starmap(self._not_equal, sorted(groups.items()))), None)

    def _not_well(self, server: ServerHost) -> str | None:
        node, who = server.node, f"node {server.node_id}"
        if node is None or not server.host.is_up:
            return f"{who} is down" + (f" (it stopped itself: {server.exits[-1][1]})" if server.exits else "")
        if not server.is_ready:
            return f"{who} is not ready: {node.is_ready()}"
        if node.broker.refused_groups:
            return f"{who} cannot open {node.broker.refused_groups}, although no fault damaged its disk"
        return None

    def _not_equal(self, name: str, replicas: dict[int, Replica]) -> str | None:
        """Return a description of why the replicas of group `name` have not converged, or None if they have.

        The group needs a single leader and must not be in joint consensus. Only the replicas in the leader's
        configuration are compared.
        """
        leaders = [n for n, replica in replicas.items() if replica.node.is_leader]
        if len(leaders) != 1:
            return f"{name} has no single leader: {_format_replicas(replicas)}"
        leader = replicas[leaders[0]].node
        configuration = leader.configuration
        if configuration.voters_outgoing:
            return f"{name} is still in joint consensus: {configuration}"
        members = {*configuration.voters, *configuration.voters_outgoing, *configuration.learners}
        counted = {n: replica for n, replica in replicas.items() if n in members}
        states = {(r.last_applied, r.node.commit_index, r.node.last_index, r.machine.digest) for r in counted.values()}
        absent = {self._cluster.nodes[slot].node_id for slot in self._expected()} & members - counted.keys()
        if len(states) != 1 or absent:
            lacking = f"; no replica on {sorted(absent)}" if absent else ""
            return f"the replicas of {name} differ: {_format_replicas(counted)}{lacking}"
        return None

    def _topics(self) -> list[str]:
        return self._kafka.keys if self._kafka.ready.is_set() else []

    def _groups(self) -> dict[str, dict[int, Replica]]:
        groups: dict[str, dict[int, Replica]] = {}
        for server in self._cluster.nodes.values():
            if server.node is not None and server.host.is_up:
                for replica in server.node.multiraft.replicas.values():
                    groups.setdefault(replica.name, {})[server.node_id] = replica
        return groups

    def _keeps_too_little(self) -> str | None:
        """Describe a partition from which retention deleted too much, or return None if there is none."""
        least = self._cluster.case.load.retention_bytes
        for name, replicas in sorted(self._groups().items()):
            for node_id, replica in sorted(replicas.items()):
                machine: Any = replica.machine
                if name in self._kafka.keys and machine.log_start_offset > 0 and machine.kept_bytes < least:
                    return f"node {node_id} kept {machine.kept_bytes} bytes of {name}, and retention.bytes is {least}"
        return None

    # ---- serving ---------------------------------------------------------------------------------------------------

    def _serve(self) -> None:
        cluster, kafka, kv = self._cluster, self._kafka, self._kv
        if self._kafka.ready.is_set():
            self._within(cluster.kafka_host, self._probe(), "Kafka clients", lambda: kafka.last_error)
        self._within(
            cluster.kv_host, kv.prove_served(self._expected(), SERVE_S), "key-value clients", lambda: kv.last_error
        )
        for name, load in self._workloads.items():
            if load.ready.is_set():
                host, who = cluster.workload_hosts[name], f"clients of the workload {load.name}"
                self._within(host, load.read_rest(SERVE_S), who, partial(getattr, load, "last_error"))

    async def _probe(self) -> list[str]:
        """Append to every partition and then read each in full. Return the operations that did not succeed in time."""
        loop, missing = asyncio.get_running_loop(), list[str]()
        deadline = loop.time() + SERVE_S
        client = self._kafka.new_client()
        for key in self._kafka.keys:
            while await self._kafka.append([client], key) != set():
                client = self._kafka.new_client()
                if loop.time() > deadline:
                    missing.append(f"an append to {key}")
                    break
        for key in self._kafka.keys:
            while not await self._kafka.read_whole(key, SERVE_S):
                if loop.time() > deadline:
                    missing.append(f"a complete read of {key}")
                    break
        return missing

    def _within(self, host: SimHost, work: Coroutine[Any, Any, list[str]], who: str, last: Any) -> None:
        task = host.spawn(work, name=who)
        in_time = self._cluster.run_for(int(3 * SERVE_S * 1e6), until=task)
        missing = task.result() if in_time else ["a response"]
        if missing:
            self._cluster.observer.report(
                "liveness",
                f"all faults are healed, but {who} did not get {', '.join(missing[:3])}; the last error: {last()}",
            )


def _format_replicas(replicas: dict[int, Replica]) -> str:
    told = []
    for n, replica in sorted(replicas.items()):
        node = replica.node
        told.append(
            f"node {n} {role_name(replica)} of term {node.term}, applied {replica.last_applied}, "
            f"committed {node.commit_index}, last {node.last_index}"
        )
    return "; ".join(told)
