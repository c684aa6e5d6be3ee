"""Faults of single requests: errors, lost or late responses, rebalances and fencing.

The built-in server applies them to Kafka requests itself (`server.kafka.request_faults`). For PostgreSQL and MySQL, the
proxies apply them to commits. The evidence is the number of affected requests, never an unreadable connection.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Mapping
from itertools import cycle
from typing import Annotated, Any, ClassVar, Final

import msgspec

from seatrial.env import Rng
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.cluster.links import CLIENTS
from seatrial.harness.faults.base import Delay, Effect, Fault, node_names
from seatrial.harness.faults.targets import Target
from seatrial.inputs.suggestions import unknown_name_message
from seatrial.inputs.wording import plural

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
SQL_ERRORS: Final = ("serialization-failure", "deadlock", "read-only")  # in the order of the toxic's attribute `error`


def speaks_sql(driver: Driver) -> bool:
    """Return whether the proxies can read the requests of the system's clients."""
    return driver.service is not None and bool(driver.service.protocol)


async def _on_commits(
    cluster: Cluster, nodes: tuple[int, ...], toxic: str, attributes: Mapping[str, int], action: str
) -> AsyncGenerator[Effect, None]:
    """Apply a toxic to the SQL requests that the nodes receive. `action` describes it."""
    effect = Effect(description=f"{action} on {node_names(nodes)}")
    async with cluster.links.applied(toxic, attributes, [(CLIENTS, node) for node in nodes]) as fault:
        yield effect
    effect.counted["requests_affected"] = fault.evidence.get("requests_affected", 0)
    if unreadable := fault.evidence.get("connections_unreadable"):
        note = f"{plural(unreadable, 'connection')} could not be read; disable TLS and compression in the client"
        effect.details = {"connections_unreadable": unreadable, "note": note}
        effect.bit = None if effect.counted["requests_affected"] else False
    elif not effect.counted["requests_affected"]:
        effect.details = {"note": "no client committed a write through the target's client address"}


class _OnRequests(Fault):
    targets: ClassVar[tuple[Target, ...]] = (Target.ALL,)
    takes_out: ClassVar[bool] = False
    explicit_only: ClassVar[bool] = True  # it has no effect without a suitable workload
    duration_range_us: ClassVar[tuple[int, int] | None] = (2_000_000, 3_000_000)


class DropRequest(_OnRequests):
    """Disconnect instead of forwarding the next `count` SQL commits to each target."""

    needs: ClassVar[str] = "clients"
    count: Count = 1

    @classmethod
    def draw(cls, rng: Rng) -> dict[str, Any]:
        return {"count": rng.integer(1, 3)}

    def unavailable(self, cluster: Cluster) -> str | None:
        if not speaks_sql(cluster.driver):
            return f"{self.name} requires a system that speaks the protocol of PostgreSQL or MySQL"
        return super().unavailable(cluster)

    def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        action = f"drop {plural(self.count, 'commit')}"
        return _on_commits(cluster, nodes, "drop_request", {"count": self.count}, action)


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
        if self.on_sql and speaks_sql(cluster.driver):
            return cluster.unsupported_reason("clients")
        if not cluster.driver.test_hooks:
            sql = ", or a SQL database" if self.on_sql else ""
            return f"{self.name} requires the built-in server (--system own) with the option test_hooks=true{sql}"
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
    database, `error` is serialization-failure (the default), deadlock or read-only.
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
        if speaks_sql(cluster.driver) and "," not in self.error and self.error not in ("", *SQL_ERRORS):
            return unknown_name_message("SQL error", self.error, SQL_ERRORS)
        return super().unavailable(cluster)

    def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        if not speaks_sql(cluster.driver):
            return super().inject(cluster, nodes, rng)
        # A generated fault lists one Kafka error for each of several APIs.
        error = rng.choice(SQL_ERRORS) if "," in self.error else self.error or SQL_ERRORS[0]
        attributes = {"count": self.count, "error": SQL_ERRORS.index(error)}
        return _on_commits(cluster, nodes, "request_error", attributes, f"{error} for {plural(self.count, 'write')}")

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
    """Apply the next `count` Kafka requests of an API, or SQL commits, on each target, and disconnect the client."""

    on_sql: ClassVar[bool] = True

    def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        if not speaks_sql(cluster.driver):
            return super().inject(cluster, nodes, rng)
        action = f"drop the response to {plural(self.count, 'commit')}"
        return _on_commits(cluster, nodes, "drop_response", {"count": self.count}, action)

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
