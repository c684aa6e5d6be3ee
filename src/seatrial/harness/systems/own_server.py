"""The driver for the built-in server, a Raft-replicated log with a Kafka interface.

The server is treated like any other binary: it is started from a command line and queried over HTTP.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import Any

import httpx

from seatrial.harness.cluster.driver import Command, LinkStyle, NoAnswer, NodeAddresses, NodePlace, get_json, post
from seatrial.harness.cluster.errors import Unavailable
from seatrial.harness.cluster.status import NodeStatus
from seatrial.harness.systems import certificates
from seatrial.harness.systems.own_server_auth import OwnClients, is_on
from seatrial.inputs.suggestions import unknown_name_message

# The keys of `ClusterSpec.options`. Each is passed as the flag of the same name.
FLAGS = (
    "acls",
    "auto_create_topics",
    "cluster_id",
    "default_replication_factor",
    "durability",
    "election_timeout_ms",
    "fetch_from_followers",
    "follower_staleness_max_ms",
    "group_consumer_heartbeat_interval_ms",
    "group_consumer_session_timeout_ms",
    "group_coordinators",
    "group_initial_rebalance_delay_ms",
    "group_max_session_timeout_ms",
    "group_min_session_timeout_ms",
    "heartbeat_ms",
    "http_users",
    "kafka_sasl",
    "kafka_sasl_session_ms",
    "kafka_tls_ca",  # File options, here and below, need absolute paths.
    "kafka_tls_cert",
    "kafka_tls_key",
    "lease_reads",
    "log_level",
    "log_retention_check_interval_ms",
    "max_message_bytes",
    "max_request_bytes",
    "num_partitions",
    "offsets_retention_minutes",
    "raft_tls_ca",  # also files
    "raft_tls_cert",
    "raft_tls_key",
    "raft_tls_name",
    "replica_selector",
    "segment_bytes",
    "super_users",
    "test_hooks",
    "test_journal",  # a file
    "transport",
    "unsafe",  # deliberate bugs: one name or a list
    "users_file",
    "uvloop",
)


class OwnDriver:
    """Seatrial's own Kafka-compatible server (the default)."""

    name = "own"
    link_style = LinkStyle.PER_LINK
    ports: Mapping[str, int] = {"peer": 7400, "kafka": 9092, "http": 8080}
    group = "metadata"
    status_is_atomic = True
    tells_leader = True
    linked_ports = ("peer",)
    start_timeout = None
    failover_time = None  # the default faults are long enough
    clients: Mapping[str, type] = {}
    gives_digests = True
    maintenance = ("snapshot",)
    explore_options: Mapping[str, Any] = {"segment_bytes": 16_384}

    def __init__(self, version: str | None = None, options: Mapping[str, Any] | None = None) -> None:
        if version is not None:
            raise ValueError("--system own does not take a version: it always runs the installed server")
        self.version: str | None = None
        others = dict(options or {})
        # Also accept Kafka's spelling of option names, with dots or hyphens.
        others = {name.replace(".", "_").replace("-", "_"): value for name, value in others.items()}
        self._clients = OwnClients(others)
        # Pass the journal in an environment variable. An earlier release of the server, as used in a rolling upgrade,
        # would reject an unknown flag.
        journal = others.get("test_journal")
        self._environment = {"SEATRIAL_TEST_JOURNAL": str(journal)} if journal else {}
        self._flags = _flags({name: value for name, value in others.items() if name != "test_journal"})
        self.test_hooks = is_on((options or {}).get("test_hooks", False))

    def unavailable(self) -> str | None:
        return certificates.why_none() if self._clients.makes_certificates else None

    def prepare(self) -> None:
        reason = self.unavailable()
        if reason is not None:
            raise Unavailable(reason)
        self._clients.read_users()

    def command(self, place: NodePlace) -> Command:
        peers = {**place.peers, place.node: place.listen["peer"]}
        argv = [
            *(sys.executable, "-m", "seatrial.server"),
            *("--node-id", str(place.node)),
            *("--peers", ",".join(f"{peer}@{address}" for peer, address in sorted(peers.items()))),
            *("--raft-addr", place.listen["peer"]),
            *("--kafka-addr", place.listen["kafka"]),
            *(("--advertise-kafka", place.clients["kafka"]) if place.clients else ()),
            *("--http-addr", place.listen["http"]),
            *("--rack", rack_of(place.node)),
            *("--data-dir", str(place.directory)),
            *(("--join", "wait", "--advertise-raft", place.advertised) if place.advertised else ()),
            *self._clients.flags(place),
            *self._flags,
        ]
        token = self._clients.http_token  # not a flag, because other users of the host can read command lines
        secret = {"SEATRIAL_HTTP_TOKEN": token} if token else {}
        return Command(argv=tuple(argv), environment=self._environment | secret)

    @property
    def http_headers(self) -> Mapping[str, str]:
        """The headers that authenticate the harness at the nodes' HTTP API."""
        return {"Authorization": f"Bearer {token}"} if (token := self._clients.http_token) else {}

    def addresses(self, place: NodePlace) -> NodeAddresses:
        return NodeAddresses(
            node=place.node,
            kafka=place.clients.get("kafka", place.listen["kafka"]),
            kafka_login=self._clients.login(place),
            http=f"http://{place.listen['http']}",
            sessions=True,
            rack=rack_of(place.node),
            peer=place.listen["peer"],
        )

    async def check_ready(self, place: NodePlace, http: httpx.AsyncClient) -> None:
        await get_json(http, f"http://{place.listen['http']}/api/v1/raft/info")

    async def maintain(self, operation: str, place: NodePlace, http: httpx.AsyncClient) -> None:
        """Make the node take a snapshot of each of its Raft groups.

        This also truncates the Raft logs, except for the logs of Kafka partitions, which store the records.
        """
        for status in await self.status(place, http, digest=False):
            url = f"http://{place.listen['http']}/api/v1/raft/groups/{status.group}/snapshot"
            await post(http, url if "/" in status.group else f"{url}?keep=0")

    async def status(self, place: NodePlace, http: httpx.AsyncClient, *, digest: bool) -> tuple[NodeStatus, ...]:
        info = await get_json(http, f"http://{place.listen['http']}/api/v1/raft/info")
        try:
            assert isinstance(info, dict)
            return tuple(status_of(place.node, group) for group in info["groups"])
        except (AssertionError, KeyError, TypeError) as error:
            raise NoAnswer(f"the response from /api/v1/raft/info has an unexpected format: {error!r}") from error


def rack_of(node: int) -> str:
    """Return the node's rack. Each node has its own, so that a client can choose the node that serves it (KIP-392)."""
    return f"rack-{node}"


def status_of(node: int, group: Mapping[str, Any], incarnation: int | None = None) -> NodeStatus:
    """Convert one group of `GET /api/v1/raft/info`. Raises KeyError or TypeError if it is malformed."""
    return NodeStatus(
        node=node,
        group=group["group"],
        role=group["role"],
        term=group["term"],
        leader=group.get("leader_id") or None,
        commit_index=group["commit_index"],
        last_applied=group["last_applied"],
        last_index=group.get("last_index"),
        digest=group.get("digest"),
        incarnation=incarnation,
    )


def _flags(options: Mapping[str, Any]) -> list[str]:
    for name in options:
        if name not in FLAGS:
            raise ValueError(
                unknown_name_message(
                    "option of the own system", name, sorted((*FLAGS, "tls", "http_token", "http_token_file"))
                )
            )
    flags: list[str] = []
    for name, value in sorted(options.items()):
        text = ",".join(map(str, value)) if isinstance(value, list | tuple) else str(value)
        flags += [f"--{name.replace('_', '-')}", text.lower() if isinstance(value, bool) else text]
    return flags
