"""Faults of single requests: errors, lost or late responses, rebalances and fencing.

The built-in server applies them to Kafka requests itself (`server.kafka.request_faults`). For PostgreSQL, MySQL and
Redis, the proxies apply them to commits. The evidence is the affected requests, never an unreadable connection.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Mapping
from itertools import cycle
from typing import Annotated, Any, ClassVar, Final

import msgspec

from seatrial.env import Rng
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.database_proxies import commit_toxic
from seatrial.harness.faults.base import Delay, Effect, Fault
from seatrial.harness.faults.targets import Target
from seatrial.harness.proxy import database_session as toxics
from seatrial.inputs.suggestions import unknown_name_message
from seatrial.text.wording import node_names, plural

# The ids of the harness's own clients in an application test. They must not use up a fault that is meant for the
# application.
SPARED: Final = ("seatrial-feed", "seatrial-judge")
_COORDINATOR: Final = ("NOT_COORDINATOR", "COORDINATOR_NOT_AVAILABLE", "COORDINATOR_LOAD_IN_PROGRESS")
_TRANSACTION: Final = (*_COORDINATOR, "CONCURRENT_TRANSACTIONS")
# Transient errors that Apache Kafka returns for each API without applying the request. The first is the default.
ERRORS: Final[Mapping[str, tuple[str, ...]]] = {
    "Produce": ("NOT_LEADER_OR_FOLLOWER", "NOT_ENOUGH_REPLICAS", "KAFKA_STORAGE_ERROR", "UNKNOWN_TOPIC_OR_PARTITION"),
    "Fetch": ("NOT_LEADER_OR_FOLLOWER", "KAFKA_STORAGE_ERROR", "UNKNOWN_TOPIC_OR_PARTITION"),
    "ListOffsets": ("NOT_LEADER_OR_FOLLOWER", "UNKNOWN_TOPIC_OR_PARTITION"),
    "OffsetCommit": _COORDINATOR,
    "OffsetFetch": ("NOT_COORDINATOR", "COORDINATOR_LOAD_IN_PROGRESS"),
    "FindCoordinator": ("COORDINATOR_NOT_AVAILABLE",),
    "JoinGroup": _COORDINATOR,
    "SyncGroup": ("NOT_COORDINATOR", "COORDINATOR_NOT_AVAILABLE", "REBALANCE_IN_PROGRESS"),
    "Heartbeat": ("NOT_COORDINATOR", "COORDINATOR_NOT_AVAILABLE", "REBALANCE_IN_PROGRESS"),
    "LeaveGroup": _COORDINATOR,
    "ConsumerGroupHeartbeat": _COORDINATOR,
    "InitProducerId": ("COORDINATOR_LOAD_IN_PROGRESS",),
    "AddPartitionsToTxn": _TRANSACTION,
    "AddOffsetsToTxn": _TRANSACTION,
    "TxnOffsetCommit": _COORDINATOR,
    "EndTxn": _TRANSACTION,
}
# A generated fault affects one API of each row, so that it takes effect whichever Kafka workload runs.
_DRAWN: Final = (
    ("Produce",),
    ("Fetch", "ListOffsets", "FindCoordinator"),
    ("OffsetCommit", "OffsetCommit", "OffsetFetch", "Heartbeat", "JoinGroup", "SyncGroup", "ConsumerGroupHeartbeat"),
    ("EndTxn", "EndTxn", "AddPartitionsToTxn", "AddOffsetsToTxn", "TxnOffsetCommit", "InitProducerId"),
)
# Without a response, a client cannot know whether a request of these APIs was applied.
_WRITES: Final = "Produce,OffsetCommit,EndTxn"
Count = Annotated[int, msgspec.Meta(ge=1)]
SQL_ERRORS: Final = {
    "conflict": toxics.CONFLICT,
    "serialization-failure": toxics.SERIALIZATION,
    "deadlock": toxics.DEADLOCK,
    "read-only": toxics.READ_ONLY,
}
TRANSACTIONS: Final = "transactions"  # the entry of the evidence that has the number of hits by the transaction's name


def speaks_sql(cluster: Cluster) -> bool:
    """Return whether the proxies can read the SQL of the system's clients."""
    return any(proxy.speaks_sql for proxy in cluster.database_proxies)


def _has_commits(cluster: Cluster) -> bool:
    service = cluster.driver.service
    return bool(cluster.database_proxies or (service and service.protocol))


def _why_no_commits(name: str, cluster: Cluster) -> str | None:
    if cluster.database_proxies:
        return None
    if _has_commits(cluster):
        return cluster.unsupported_reason("clients")
    return f"{name} requires a system that speaks the protocol of PostgreSQL, MySQL or Redis"


async def _on_commits(
    cluster: Cluster, nodes: tuple[int, ...], kind: str, attributes: Mapping[str, int], action: str
) -> AsyncGenerator[Effect, None]:
    """Apply a toxic to each distinct transaction that the nodes receive. `action` describes it."""
    effect = Effect(description=f"{action} of each transaction on {node_names(nodes)}")
    proxies = [proxy for proxy in cluster.database_proxies if proxy.node in (None, *nodes)]
    async with commit_toxic(proxies, kind, {**attributes, "each": 1}) as toxic:
        yield effect
    effect.counted["requests_affected"] = toxic.hits.total()
    effect.details = {TRANSACTIONS: dict(toxic.hits)}
    if unreadable := toxic.connections_unreadable:
        note = f"{plural(unreadable, 'connection')} could not be read; disable TLS and compression in the client"
        effect.details |= {"connections_unreadable": unreadable, "note": note}
        effect.bit = None if toxic.hits else False
    elif not toxic.hits:
        level = " at an isolation level that has this error" if attributes.get("error") == toxics.SERIALIZATION else ""
        effect.details["note"] = f"no client committed a write through the target's client address{level}"


class _OnRequests(Fault):
    targets: ClassVar[tuple[Target, ...]] = (Target.ALL,)
    takes_out: ClassVar[bool] = False
    explicit_only: ClassVar[bool] = True  # it has no effect without a suitable workload
    duration_range_us: ClassVar[tuple[int, int] | None] = (2_000_000, 3_000_000)


class _OnCommits(_OnRequests):
    """The base class of faults that apply only to the commits of a database."""

    needs: ClassVar[str] = "clients"
    count: Count = 1

    @classmethod
    def draw(cls, rng: Rng) -> dict[str, Any]:
        return {"count": rng.integer(1, 3)}

    def unavailable(self, cluster: Cluster) -> str | None:
        return _why_no_commits(self.name, cluster)


class DropRequest(_OnCommits):
    """Disconnect instead of forwarding `count` commits of each distinct transaction to each target."""

    def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        action = f"drop {plural(self.count, 'commit')}"
        return _on_commits(cluster, nodes, toxics.DROP_REQUEST, {"count": self.count}, action)


class DelayRequest(_OnCommits):
    """Disconnect the client at `count` commits of each distinct transaction, and deliver them after its retry."""

    delay_ms: Delay = 1000

    def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        attributes = {"count": self.count, "delay": round(self.delay_ms)}
        return _on_commits(cluster, nodes, toxics.DELAY_REQUEST, attributes, f"delay {plural(self.count, 'commit')}")


class _RequestFault(_OnRequests):
    """The base class of faults that make the brokers mishandle certain Kafka requests.

    If `client_id` is set, only the requests of that Kafka client are affected.
    """

    needs: ClassVar[str] = "messages"
    on_sql: ClassVar[bool] = False  # whether it also applies to SQL databases
    client_id: str = ""

    def rules(self) -> list[dict[str, Any]]:
        raise NotImplementedError

    def describe(self, nodes: tuple[int, ...]) -> str:
        raise NotImplementedError

    def unavailable(self, cluster: Cluster) -> str | None:
        if self.on_sql and _has_commits(cluster):
            return _why_no_commits(self.name, cluster)
        if not cluster.driver.test_hooks:
            sql = ", or a SQL database" if self.on_sql else ""
            return f"{self.name} requires the built-in server (--system builtin) with the option test_hooks=true{sql}"
        return None

    def reach(self, cluster: Cluster, nodes: tuple[int, ...]) -> tuple[int, ...]:
        return nodes

    async def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        effect = Effect(description=self.describe(nodes))
        rules = [{**rule, "client_id": self.client_id, "spared": SPARED} for rule in self.rules()]
        async with cluster.filtered(self.reach(cluster, nodes), rules) as fault:
            yield effect
        effect.counted.update(fault.counters)
        effect.details = {"nodes": {str(node): counted for node, counted in fault.by_node.items()}}
        if fault.lost:
            effect.details["lost"] = fault.lost


class _OfApi(_RequestFault):
    """The base class of faults on the next `count` requests of each API in the comma-separated list `api`."""

    api: str = "Produce"
    count: Count = 1

    def __post_init__(self) -> None:
        for api in self.apis():
            if api not in ERRORS:
                raise ValueError(unknown_name_message("API", api, ERRORS))

    def apis(self) -> list[str]:
        return [api.strip() for api in self.api.split(",")]


class RequestError(_OfApi):
    """Reject the next `count` Kafka requests of an API, or SQL writes, on each target without applying them.

    `error` is the name of a Kafka error. If `api` lists several APIs, `error` may list one name for each, separated by
    commas. The default is a transient error that Apache Kafka itself returns for the API. The error is sent as given,
    although Kafka never sends KAFKA_STORAGE_ERROR to Fetch v4 or v5, or NOT_ENOUGH_REPLICAS for `acks=1`. On a SQL
    database, `error` is deadlock, serialization-failure, read-only or conflict (the default), which is a serialization
    failure where PostgreSQL can return one, and else a deadlock. `count` applies to each distinct write.
    """

    on_sql: ClassVar[bool] = True
    error: str = ""

    @classmethod
    def draw(cls, rng: Rng) -> dict[str, Any]:
        apis = [rng.choice(row) for row in _DRAWN]
        errors = [rng.choice(ERRORS[api]) for api in apis]
        return {"api": ",".join(apis), "error": ",".join(errors), "count": rng.integer(1, 5)}

    def __post_init__(self) -> None:
        super().__post_init__()
        if self.error.count(",") not in (0, self.api.count(",")):
            raise ValueError(f"'error' must be one error name, or one for each API in {self.api}, not {self.error!r}")

    def unavailable(self, cluster: Cluster) -> str | None:
        if cluster.database_proxies and not speaks_sql(cluster):
            return f"{self.name} does not apply to Redis; use drop-request or drop-response"
        if speaks_sql(cluster) and "," not in self.error and self.error not in ("", *SQL_ERRORS):
            return unknown_name_message("SQL error", self.error, SQL_ERRORS)
        return super().unavailable(cluster)

    def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        if not speaks_sql(cluster):
            return super().inject(cluster, nodes, rng)
        # A generated fault lists one Kafka error for each of several APIs.
        error = rng.choice(("conflict", "deadlock", "read-only")) if "," in self.error else self.error or "conflict"
        attributes = {"count": self.count, "error": SQL_ERRORS[error]}
        return _on_commits(
            cluster, nodes, toxics.REQUEST_ERROR, attributes, f"{error} for {plural(self.count, 'write')}"
        )

    def rules(self) -> list[dict[str, Any]]:
        errors = cycle(error.strip() for error in self.error.split(","))
        return [
            {"action": "error", "api": api, "count": self.count, "error": next(errors) or ERRORS[api][0]}
            for api in self.apis()
        ]

    def describe(self, nodes: tuple[int, ...]) -> str:
        errors = ", ".join(f"{rule['error']} for {self.count} {rule['api']}" for rule in self.rules())
        return f"{errors} on {node_names(nodes)}"


class DropResponse(_OfApi):
    """Apply `count` Kafka requests of an API, or commits of each distinct transaction, and disconnect the client."""

    on_sql: ClassVar[bool] = True

    def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        if not cluster.database_proxies:
            return super().inject(cluster, nodes, rng)
        action = f"drop the response to {plural(self.count, 'commit')}"
        return _on_commits(cluster, nodes, toxics.DROP_RESPONSE, {"count": self.count}, action)

    @classmethod
    def draw(cls, rng: Rng) -> dict[str, Any]:
        return {"api": _WRITES, "count": rng.integer(1, 3)}

    def rules(self) -> list[dict[str, Any]]:
        return [{"action": "drop", "api": api, "count": self.count} for api in self.apis()]

    def describe(self, nodes: tuple[int, ...]) -> str:
        return f"drop {self.count} {self.api} responses on {node_names(nodes)}"


class DelayResponse(_OfApi):
    """Apply the next `count` Kafka requests of an API on each target, and delay their responses."""

    delay_ms: Delay = 1000

    @classmethod
    def draw(cls, rng: Rng) -> dict[str, Any]:
        return {"api": _WRITES, "count": rng.integer(1, 3), "delay_ms": rng.integer(100, 2000)}

    def rules(self) -> list[dict[str, Any]]:
        return [{"action": "delay", "api": api, "count": self.count, "delay_ms": self.delay_ms} for api in self.apis()]

    def describe(self, nodes: tuple[int, ...]) -> str:
        return f"delay {self.count} {self.api} responses by {self.delay_ms:g} ms on {node_names(nodes)}"


class _OnCoordinator(_RequestFault):
    """The base class of coordinator faults. They apply to all running nodes, because any may be the coordinator."""

    def reach(self, cluster: Cluster, nodes: tuple[int, ...]) -> tuple[int, ...]:
        return cluster.running()


class Rebalance(_OnCoordinator):
    """Make each member of a consumer group, or of all groups, rejoin at its next heartbeat.

    A member that uses the consumer protocol (KIP-848) is fenced, so it loses its partitions without a revocation.
    """

    # Clients send a heartbeat every 3 to 5 s.
    duration_range_us: ClassVar[tuple[int, int] | None] = (3_500_000, 5_500_000)
    group: str = ""

    def rules(self) -> list[dict[str, Any]]:
        return [{"action": "rebalance", "name": self.group}]

    def describe(self, nodes: tuple[int, ...]) -> str:
        return f"rebalance {self.group or 'all groups'}"


class FenceProducer(_OnCoordinator):
    """Fence a transactional producer just before its next EndTxn, which aborts its transaction."""

    transactional_id: str = ""

    def rules(self) -> list[dict[str, Any]]:
        return [{"action": "fence", "name": self.transactional_id}]

    def describe(self, nodes: tuple[int, ...]) -> str:
        return f"fence {self.transactional_id or 'a producer'}"
