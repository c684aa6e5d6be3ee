"""The driver for the built-in server, a Raft-replicated log with a Kafka interface.

The server is treated like any other binary: it is started from a command line and queried over HTTP.
"""

from __future__ import annotations

import importlib.util
import sys
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from seatrial.harness.cluster.driver import Driver, NoAnswer, Service, Status
from seatrial.harness.cluster.driver_calls import fetch, fetch_json
from seatrial.harness.cluster.node import Node
from seatrial.harness.drivers.own_server_auth import OwnClients, is_on
from seatrial.inputs.python_packages import install_command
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


class OwnDriver(Driver):
    """The built-in Kafka-compatible server (the default)."""

    name = "own"
    serves = "all"
    ports: Mapping[str, int] = {"peer": 7400, "kafka": 9092, "http": 8080}
    group = "metadata"
    status_is_atomic = True
    has_members_api = True
    options_for: Mapping[str, Mapping[str, str]] = {"messages": {"test_hooks": "true"}}
    client_ports = ("kafka", "http")
    service = Service("kafka", {"BOOTSTRAP_SERVERS": "{nodes}"})
    default_workloads = ("log", "kv")
    gives_digests = True
    maintenance = ("snapshot",)
    explore_options: Mapping[str, Any] = {"segment_bytes": 16_384}

    def __init__(self, version: str | None = None, options: Mapping[str, Any] | None = None) -> None:
        if version is not None:
            raise ValueError("--system builtin does not take a version: it always runs the installed server")
        super().__init__(version, options)
        # Also accept Kafka's spelling of option names, with dots or hyphens.
        others = {name.replace(".", "_").replace("-", "_"): value for name, value in self.options.items()}
        self._clients = OwnClients(others)
        # Pass the journal in an environment variable. The older build of a rolling upgrade may not know a flag for it.
        journal = others.get("test_journal")
        self._environment = {"SEATRIAL_TEST_JOURNAL": str(journal)} if journal else {}
        self._flags = _flags({name: value for name, value in others.items() if name != "test_journal"})
        self.test_hooks = is_on(self.options.get("test_hooks", False))

    def unavailable(self) -> str | None:
        if self._clients.makes_certificates and importlib.util.find_spec("cryptography") is None:
            return f"generating certificates requires the package cryptography: {install_command('cryptography')}"
        return None

    def prepare_host(self) -> None:
        self._clients.read_users()

    def start(self, node: Node) -> Sequence[object]:
        peers = {**node.peers, node.id: node.address("peer")}
        return [
            *(sys.executable, "-m", "seatrial.server"),
            *("--node-id", str(node.id)),
            *("--peers", ",".join(f"{peer}@{address}" for peer, address in sorted(peers.items()))),
            *("--raft-addr", node.address("peer")),
            *("--kafka-addr", node.address("kafka")),
            *(("--advertise-kafka", node.clients["kafka"]) if node.clients else ()),
            *("--http-addr", node.address("http")),
            *("--rack", rack_of(node.id)),
            *("--data-dir", str(node.directory)),
            *(("--join", "wait", "--advertise-raft", node.advertised) if node.advertised else ()),
            *self._clients.flags(node),
            *self._flags,
        ]

    def environment(self, node: Node) -> Mapping[str, str]:
        token = self._clients.http_token  # not a flag, because other users of the host can read command lines
        return self._environment | ({"SEATRIAL_HTTP_TOKEN": token} if token else {})

    def client_view(self, node: Node) -> Node:
        return replace(
            node,
            kafka=node.clients.get("kafka", self.kafka(node)),
            kafka_login=self._clients.login(node),
            http=self.http(node),
            http_headers={"Authorization": f"Bearer {token}"} if (token := self._clients.http_token) else {},
            sessions=True,
            rack=rack_of(node.id),
        )

    async def ready(self, node: Node) -> None:
        await fetch_json("GET", f"{self.http(node)}/api/v1/raft/info")

    async def maintain(self, operation: str, node: Node) -> None:
        """Make the node take a snapshot of each of its Raft groups.

        This also truncates the Raft logs, except for the logs of Kafka partitions, which store the records.
        """
        for status in await self.status(node):
            url = f"{self.http(node)}/api/v1/raft/groups/{status.group}/snapshot"
            await fetch("POST", url if "/" in str(status.group) else f"{url}?keep=0")

    async def remove_member(self, node: Node, leader: Node) -> None:
        """The server first moves the node's replicas away. It never uses an id again, so no node can be added back."""
        members = f"{self.http(leader)}/api/v1/members"
        await fetch("DELETE", f"{members}/{node.id}")
        report = await fetch_json("GET", members)
        if report.get("moving") or any(member["node_id"] == node.id for member in report["members"]):
            raise NoAnswer(f"the removal is waiting for {report.get('waiting_for') or 'replicas to move'}")

    async def status(self, node: Node) -> Sequence[Status]:
        info = await fetch_json("GET", f"{self.http(node)}/api/v1/raft/info")
        try:
            return [status_of(group) for group in info["groups"]]
        except (KeyError, TypeError) as error:
            raise NoAnswer(f"the response from /api/v1/raft/info has an unexpected format: {error!r}") from error


def rack_of(node: int) -> str:
    """Return the node's rack. Each node has its own, so that a client can choose the node that serves it (KIP-392)."""
    return f"rack-{node}"


def status_of(group: Mapping[str, Any]) -> Status:
    """Convert one group of `GET /api/v1/raft/info`. Raises KeyError or TypeError if it is malformed."""
    return Status(
        group=group["group"],
        role=group["role"],
        term=group["term"],
        leader=group.get("leader_id") or None,
        commit_index=group["commit_index"],
        applied=group["last_applied"],
        last_index=group.get("last_index"),
        digest=group.get("digest"),
    )


def _flags(options: Mapping[str, Any]) -> list[str]:
    flags: list[str] = []
    for name, value in sorted(options.items()):
        if name not in FLAGS:
            known = sorted((*FLAGS, "tls", "http_token", "http_token_file"))
            raise ValueError(unknown_name_message("option of the own system", name, known))
        text = ",".join(map(str, value)) if isinstance(value, list | tuple) else str(value)
        flags += [f"--{name.replace('_', '-')}", text.lower() if isinstance(value, bool) else text]
    return flags
