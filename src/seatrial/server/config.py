"""A node's settings, read from the command line, the environment and a TOML file, in that order of precedence.

Each option is one row of OPTIONS, so its flag (`--raft-addr`), environment variable (`SEATRIAL_RAFT_ADDR`) and TOML key
(`raft-addr`) always agree. An invalid value is rejected before anything is opened, with an error that shows where the
value came from and what a valid value looks like.

This module imports as little as possible, because the listening sockets are opened only after it has run.
"""

from __future__ import annotations

import argparse
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Literal, NoReturn, TypeAlias

from seatrial.inputs import argparse_errors, suggestions
from seatrial.server.option_parsers import (
    JOIN_WAIT,
    MECHANISMS,
    PEERS_EXAMPLE,
    Address,
    read_address,
    read_boolean,
    read_choice,
    read_integer,
    read_join,
    read_mechanisms,
    read_name,
    read_peers,
    read_principals,
    read_unsafe,
)

if TYPE_CHECKING:
    # Type only; importing its package would triple this module's import time.
    from seatrial.server.raft.ids import NodeId

Durability: TypeAlias = Literal["fsync", "os"]
TransportName: TypeAlias = Literal["framed", "grpc"]
ReplicaSelector: TypeAlias = Literal["rack", "load"]
LOG_LEVELS = ("debug", "info", "warning", "error")
LEASE_READS_HELP = (
    "serve linearizable reads from the leader's lease, without a round trip; requires clock rates within 10%"
)


class UsageError(ValueError):
    """The command line, environment or config file is invalid. The message explains the fix."""


class HelpShown(Exception):
    """`--help` was given."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerConfig:
    """A node's validated settings.

    `peers` holds the Raft addresses of the other nodes, never this node's own.

    `join` is None on an initial member of the cluster. On a node that joins later, it holds the URLs of the members to
    send a join request to, or is empty if an operator will add the node.
    """

    node_id: NodeId
    data_dir: str
    cluster_id: str = "seatrial"
    peers: Mapping[NodeId, str] = field(default_factory=dict)
    raft_addr: Address
    kafka_addr: Address
    http_addr: Address
    advertise_kafka: Address
    advertise_raft: Address | None = None  # None: raft_addr
    join: tuple[str, ...] | None = None
    transport: TransportName = "framed"
    raft_tls_cert: str = ""  # "": no TLS between nodes
    raft_tls_key: str = ""
    raft_tls_ca: str = ""  # "": trust the system's CAs and do not require client certificates
    raft_tls_name: str = ""  # "": the host that is connected to
    kafka_tls_cert: str = ""  # "": Kafka clients use plaintext
    kafka_tls_key: str = ""
    kafka_tls_ca: str = ""  # "": clients need no certificate
    kafka_sasl: tuple[str, ...] = ()  # the SASL mechanisms; if empty, clients need not log in
    kafka_sasl_session_ms: int = 0  # 0: a login lasts as long as its connection
    users_file: str = ""
    acls: bool = False
    super_users: frozenset[str] = frozenset()  # principals, "User:alice"
    rack: str = ""
    durability: Durability = "fsync"
    heartbeat_ms: int = 50
    election_timeout_ms: int = 300
    lease_reads: bool = False
    fetch_from_followers: bool = True
    follower_staleness_max_ms: int = 10_000
    replica_selector: ReplicaSelector = "rack"
    default_replication_factor: int = 3
    auto_create_topics: bool = False
    num_partitions: int = 1
    log_retention_check_interval_ms: int = 1_000
    max_message_bytes: int = 1_048_588  # as in Kafka
    max_request_bytes: int = 100 << 20
    disk_reserve_bytes: int = 64 << 20
    segment_bytes: int = 64 << 20
    max_connections: int = 0  # for Kafka clients; 0: no limit
    connections_max_idle_ms: int = 600_000
    request_arrival_max_ms: int = 60_000
    http_max_connections: int = 1000
    raft_max_connections: int = 1000
    http_tls_cert: str = ""  # "": plain HTTP
    http_tls_key: str = ""
    http_token: str = ""
    http_users: bool = False
    log_level: str = "info"
    uvloop: bool = True
    unsafe: frozenset[str] = frozenset()
    test_hooks: bool = False
    test_journal: str | None = None
    open_files: int = 0  # the process's file descriptor limit; 0: unknown
    group_coordinators: int = 3
    group_initial_rebalance_delay_ms: int = 100
    group_min_session_timeout_ms: int = 6_000
    group_max_session_timeout_ms: int = 1_800_000
    group_consumer_session_timeout_ms: int = 45_000
    group_consumer_heartbeat_interval_ms: int = 5_000
    offsets_retention_minutes: int = 10_080

    @property
    def voters(self) -> tuple[NodeId, ...]:
        """The ids of the cluster's initial voters. The tuple is empty on a node that joins an existing cluster."""
        if self.join is not None:
            return ()
        return tuple(sorted({self.node_id, *self.peers}))

    @property
    def advertised_http(self) -> Address:
        """The HTTP address that other nodes connect to.

        If the listening host is a wildcard such as 0.0.0.0, the advertised Raft or Kafka host is used instead.
        """
        known = (self.http_addr, self.advertise_raft or self.raft_addr, self.advertise_kafka)
        host = next((one.host for one in known if one.host not in ("", "0.0.0.0", "::")), self.http_addr.host)
        return Address(host, self.http_addr.port)


@dataclass(frozen=True, slots=True)
class Option:
    """One setting: its name as a flag and TOML key, its parser and its help text."""

    name: str
    read: Callable[[str], Any]
    help: str
    default: str | None = None
    metavar: str = "VALUE"
    hidden: bool = False
    required: bool = False

    @property
    def attribute(self) -> str:
        return self.name.replace("-", "_")

    @property
    def variable(self) -> str:
        return f"SEATRIAL_{self.attribute.upper()}"


NODE_NUMBER = read_integer(1, 0xFFFF)
OPTIONS: tuple[Option, ...] = (
    Option("node-id", NODE_NUMBER, "this node's ID: 1 or more, and unique in the cluster", None, "N", required=True),
    Option("data-dir", str, "directory for the node's log and state", None, "DIR", required=True),
    Option("cluster-id", read_name, "cluster name; nodes with a different name are rejected", "seatrial", "NAME"),
    Option("peers", read_peers, "Raft addresses of all initial nodes: 1@host:port,2@host:port,…", "", "LIST"),
    Option(
        "join",
        read_join,
        "join a running cluster through these members: http://host:port,…; or 'wait' until an operator adds "
        "this node (requires --peers)",
        None,
        "LIST",
    ),
    Option("raft-addr", read_address, "listen address for other nodes", "127.0.0.1:7101", "ADDR"),
    Option("kafka-addr", read_address, "listen address for Kafka clients", "127.0.0.1:9092", "ADDR"),
    Option("http-addr", read_address, "listen address for the HTTP API", "127.0.0.1:9644", "ADDR"),
    Option(
        "advertise-kafka", read_address, "address advertised to Kafka clients (default: --kafka-addr)", None, "ADDR"
    ),
    Option("advertise-raft", read_address, "address advertised to other nodes (default: --raft-addr)", None, "ADDR"),
    Option(
        "transport",
        read_choice("framed", "grpc"),
        "protocol between nodes: framed (TCP) or grpc; it must be the same on all nodes",
        "framed",
        "NAME",
    ),
    Option("raft-tls-cert", str, "this node's PEM certificate; enables TLS between nodes", None, "FILE"),
    Option("raft-tls-key", str, "the certificate's private key, as unencrypted PEM", None, "FILE"),
    Option(
        "raft-tls-ca",
        str,
        "PEM certificates of the cluster's CA; other nodes must present a certificate that it signed",
        None,
        "FILE",
    ),
    Option(
        "raft-tls-name",
        str,
        "name to expect in other nodes' certificates (default: the host in their address)",
        None,
        "NAME",
    ),
    Option("kafka-tls-cert", str, "PEM certificate for the Kafka listener; enables TLS", None, "FILE"),
    Option("kafka-tls-key", str, "the certificate's private key, as unencrypted PEM", None, "FILE"),
    Option(
        "kafka-tls-ca",
        str,
        "PEM certificates of the clients' CA; each client must present a certificate that it signed",
        None,
        "FILE",
    ),
    Option(
        "kafka-sasl",
        read_mechanisms,
        "require Kafka clients to authenticate with one of these mechanisms: " + ",".join(MECHANISMS),
        "",
        "LIST",
    ),
    Option(
        "kafka-sasl-session-ms",
        read_integer(0, 1 << 40),
        "SASL session lifetime, after which a client must authenticate again; 0 means unlimited",
        "0",
        "MS",
    ),
    Option(
        "users-file",
        str,
        'TOML file of users, such as alice = "password", in addition to those created through the admin API',
        "",
        "FILE",
    ),
    Option("acls", read_boolean, "enforce ACLs, and deny every request that no ACL allows", "false", "BOOL"),
    Option(
        "super-users", read_principals, "principals that bypass ACLs, such as alice;User:CN=admin,O=test", "", "LIST"
    ),
    Option("rack", str, "the node's rack, for reads from the nearest replica", "", "NAME"),
    Option(
        "durability",
        read_choice("fsync", "os"),
        "acknowledge a write once a majority has it on disk (fsync) or in the page cache (os)",
        "fsync",
        "MODE",
    ),
    Option("heartbeat-ms", read_integer(1, 60_000), "interval between a leader's heartbeats", "50", "MS"),
    Option(
        "election-timeout-ms",
        read_integer(5, 600_000),
        "election timeout; a follower that gets no heartbeat waits a random 1 to 2 times this long",
        "300",
        "MS",
    ),
    Option("lease-reads", read_boolean, LEASE_READS_HELP, "false", "BOOL"),
    Option(
        "fetch-from-followers", read_boolean, "let consumers fetch committed records from followers", "true", "BOOL"
    ),
    Option(
        "follower-staleness-max-ms",
        read_integer(0, 3_600_000),
        "maximum staleness of the data that a follower serves; 0 means unlimited",
        "10000",
        "MS",
    ),
    Option(
        "replica-selector",
        read_choice("rack", "load"),
        "how to choose a consumer's replica: rack prefers its own rack, then the leader; load also sends "
        "consumers without a rack to the replica with the fewest readers",
        "rack",
        "NAME",
    ),
    Option(
        "default-replication-factor",
        read_integer(1, 99),
        "replication factor of topics that are created without one",
        "3",
        "N",
    ),
    Option(
        "num-partitions", read_integer(1, 10_000), "partition count of topics that are created without one", "1", "N"
    ),
    Option(
        "log-retention-check-interval-ms",
        read_integer(1, 1 << 40),
        "interval between checks for records that exceed a topic's retention time or size",
        "1000",
        "MS",
    ),
    Option("auto-create-topics", read_boolean, "create a topic when a client first requests it", "false", "BOOL"),
    Option("max-message-bytes", read_integer(1024, 1 << 30), "maximum size of a record batch", "1048588", "BYTES"),
    Option(
        "max-request-bytes", read_integer(1024, 1 << 31), "maximum size of a Kafka request", str(100 << 20), "BYTES"
    ),
    Option(
        "disk-reserve-bytes",
        read_integer(0, 1 << 50),
        "free disk space below which produce requests are rejected; replication stops at half of it; 0 "
        "disables the reserve",
        str(64 << 20),
        "BYTES",
    ),
    Option("segment-bytes", read_integer(4096, 1 << 30), "size at which a log file is rotated", str(64 << 20), "BYTES"),
    Option(
        "max-connections",
        read_integer(0, 1_000_000),
        "maximum number of Kafka connections; 0 means half of the open-file limit",
        "0",
        "N",
    ),
    Option(
        "connections-max-idle-ms",
        read_integer(1_000, 86_400_000),
        "close client connections that are idle for this long",
        "600000",
        "MS",
    ),
    Option(
        "request-arrival-max-ms",
        read_integer(1_000, 86_400_000),
        "close a client connection if one request takes longer than this to arrive",
        "60000",
        "MS",
    ),
    Option(
        "http-max-connections",
        read_integer(0, 1_000_000),
        "maximum number of HTTP connections; 0 means unlimited",
        "1000",
        "N",
    ),
    Option(
        "raft-max-connections",
        read_integer(0, 1_000_000),
        "maximum number of connections from other nodes; 0 means unlimited",
        "1000",
        "N",
    ),
    Option(
        "group-coordinators",
        read_integer(1, 1000),
        "number of coordinator shards for consumer groups and for transactions; fixed at first use",
        "3",
        "N",
    ),
    Option(
        "group-initial-rebalance-delay-ms",
        read_integer(0, 600_000),
        "how long an empty consumer group waits for more members",
        "100",
        "MS",
    ),
    Option(
        "group-min-session-timeout-ms",
        read_integer(1, 86_400_000),
        "minimum session timeout of consumers in classic groups",
        "6000",
        "MS",
    ),
    Option(
        "group-max-session-timeout-ms",
        read_integer(1, 86_400_000),
        "maximum session timeout of consumers in classic groups",
        "1800000",
        "MS",
    ),
    Option(
        "group-consumer-session-timeout-ms",
        read_integer(1, 86_400_000),
        "session timeout of consumers with group.protocol=consumer",
        "45000",
        "MS",
    ),
    Option(
        "group-consumer-heartbeat-interval-ms",
        read_integer(1, 86_400_000),
        "heartbeat interval of consumers with group.protocol=consumer",
        "5000",
        "MS",
    ),
    Option(
        "offsets-retention-minutes",
        read_integer(1, 1 << 30),
        "how long to keep a group's offsets after its last member has left",
        "10080",
        "MIN",
    ),
    Option("http-tls-cert", str, "PEM certificate for the HTTP API; enables HTTPS", None, "FILE"),
    Option("http-tls-key", str, "the certificate's private key, as unencrypted PEM", None, "FILE"),
    Option(
        "http-token",
        str,
        "bearer token for the HTTP API; required if --http-addr is not a loopback address",
        "",
        "TOKEN",
    ),
    Option(
        "http-users", read_boolean, "let Kafka users authenticate to the HTTP API with their passwords", "false", "BOOL"
    ),
    Option("log-level", read_choice(*LOG_LEVELS), "minimum severity of logged events", "info", "LEVEL"),
    Option("uvloop", read_boolean, "use uvloop if it is installed", "true", "BOOL"),
    Option("unsafe", read_unsafe, "for tests: enable deliberate bugs that lose data", "", "LIST", hidden=True),
    Option("test-journal", str, "for tests: record the order of appends and offset commits", None, "FILE"),
    Option("test-hooks", read_boolean, "for tests: enable message filters in the HTTP API", "false", "BOOL"),
)


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        raise UsageError(argparse_errors.explained(self, message))

    def exit(self, status: int = 0, message: str | None = None) -> NoReturn:
        raise HelpShown


def argument_parser() -> argparse.ArgumentParser:
    parser = _Parser(
        prog="seatrial serve",
        description=(
            "Run one node of the built-in server, a Raft-replicated, Kafka-compatible log. Each option can also "
            "be set by an environment variable (SEATRIAL_NODE_ID, …) or in a TOML file (node-id = 1). Flags "
            "override the environment, which overrides the file."
        ),
        epilog="example: seatrial serve --node-id 1 --data-dir data/1",
        allow_abbrev=False,
    )
    parser.add_argument("--config", metavar="FILE", help="TOML file with any of these options")
    for option in OPTIONS:
        text = option.help + (f" (default: {option.default})" if option.default else "")
        parser.add_argument(
            f"--{option.name}",
            metavar=option.metavar,
            help=argparse.SUPPRESS if option.hidden else text.replace("%", "%%"),  # argparse formats it
            nargs="?" if option.read is read_boolean else None,
            const="true" if option.read is read_boolean else None,
            action="append" if option.name == "unsafe" else "store",
        )
    return parser


def _text(value: object) -> str:
    """Convert a TOML or flag value to the text that an option's parser takes."""
    if isinstance(value, list):
        return ",".join(str(item) for item in value)
    return str(value).lower() if isinstance(value, bool) else str(value)


def _from_file(path: str, read_file: Callable[[str], bytes]) -> dict[str, Any]:
    from seatrial.inputs.files import toml_of  # imported only if needed, to keep startup fast

    try:
        table = toml_of(read_file(path))
    except (OSError, ValueError) as error:
        raise UsageError(f"--config {path}: {getattr(error, 'strerror', None) or error}") from None
    known = [option.name for option in OPTIONS]
    values = {str(key).replace("_", "-"): value for key, value in table.items()}
    for name in values.keys() - known:
        raise UsageError(f"--config {path}: {suggestions.unknown_name_message('option', name, known)}")
    return values


def parse(arguments: Sequence[str], environment: Mapping[str, str], read_file: Callable[[str], bytes]) -> ServerConfig:
    """Parse and validate the settings.

    Raises:
        UsageError: A setting is missing, unknown, malformed or contradictory.
        HelpShown: `--help` was given, and the help has been printed.
    """
    flags = vars(argument_parser().parse_args(list(arguments)))
    config_file = flags.pop("config") or environment.get("SEATRIAL_CONFIG")
    table = _from_file(config_file, read_file) if config_file else {}
    values: dict[str, Any] = {}
    for option in OPTIONS:
        if flags[option.attribute] is not None:
            source, given = f"--{option.name}", flags[option.attribute]
        elif option.variable in environment:
            source, given = option.variable, environment[option.variable]
        elif option.name in table:
            source, given = f"{config_file}: {option.name}", table[option.name]
        elif option.default is not None:
            source, given = f"--{option.name}", option.default
        elif option.required:
            raise UsageError(f"--{option.name} is missing: {option.help} (or set {option.variable})")
        else:
            continue
        try:
            values[option.attribute] = option.read(_text(given))
        except ValueError as error:
            raise UsageError(f"{source}: {error}") from None
    return _checked(values)


def _checked(values: dict[str, Any]) -> ServerConfig:
    values.setdefault("advertise_kafka", values["kafka_addr"])
    node_id, peers = values["node_id"], dict(values["peers"])
    peers.pop(node_id, None)
    values["peers"] = peers
    if values.get("join") == () and not peers:
        raise UsageError(
            f"--join {JOIN_WAIT} requires --peers, which lists the nodes that may connect, for example {PEERS_EXAMPLE}"
        )
    heartbeat, election = values["heartbeat_ms"], values["election_timeout_ms"]
    if election < 3 * heartbeat:
        raise UsageError(
            f"--election-timeout-ms {election} is less than three times --heartbeat-ms {heartbeat}, so one "
            "lost heartbeat could start an election; raise the timeout or lower the heartbeat interval"
        )
    interval = values["group_consumer_heartbeat_interval_ms"]
    session = values["group_consumer_session_timeout_ms"]
    if interval >= session:
        raise UsageError(
            f"--group-consumer-heartbeat-interval-ms {interval} is not less than "
            f"--group-consumer-session-timeout-ms {session}, so every session would expire; lower the "
            "interval or raise the timeout"
        )
    cert, key, ca, name = (bool(values.get(f"raft_tls_{part}")) for part in ("cert", "key", "ca", "name"))
    if cert != key or ((ca or name) and not cert):
        raise UsageError(
            "--raft-tls-cert and --raft-tls-key must be given together; --raft-tls-ca and --raft-tls-name require both"
        )
    if bool(values.get("kafka_tls_cert")) != bool(values.get("kafka_tls_key")) or (
        values.get("kafka_tls_ca") and not values.get("kafka_tls_cert")
    ):
        raise UsageError("--kafka-tls-cert and --kafka-tls-key must be given together; --kafka-tls-ca requires both")
    if bool(values.get("http_tls_cert")) != bool(values.get("http_tls_key")):
        raise UsageError("--http-tls-cert and --http-tls-key must be given together")
    if values["acls"] and not values["super_users"]:
        raise UsageError("--acls requires --super-users, because only a super user can create the first ACL")
    if values["http_users"] and not values["http_token"]:
        raise UsageError(
            "--http-users requires the same SEATRIAL_HTTP_TOKEN on all nodes, which use it to authenticate "
            "to each other"
        )
    http: Address = values["http_addr"]
    if not http.is_loopback and not values["http_token"]:
        raise UsageError(
            f"--http-addr {http} is reachable from other hosts without authentication; give --http-token (or "
            "SEATRIAL_HTTP_TOKEN), or listen on 127.0.0.1"
        )
    return ServerConfig(**values)
