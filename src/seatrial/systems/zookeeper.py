"""Apache ZooKeeper, fetched from Maven Central. Requires java and mvn on the PATH, and `pip install kazoo`.

seatrial run --system zookeeper --faults kill,partition
"""

import asyncio
import logging
import re
import sys
from collections.abc import Collection, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from typing import Any

from kazoo import exceptions
from kazoo.client import KazooClient
from kazoo.protocol.serialization import CheckVersion
from kazoo.security import make_digest_acl_credential

from seatrial.api import Driver, Node, Service, Status
from seatrial.systems.documented import POWER, lost_in
from seatrial.systems.java import CHEAP_START, java_lacks
from seatrial.systems.zookeeper_sessions import Session, refused
from seatrial.systems.zookeeper_trees import Trees

# The library's threads can report a lost connection after the run's log is closed. This keeps that off the terminal.
logging.getLogger("kazoo").addHandler(logging.NullHandler())

JAVA = ("java", "-Xmx256m", *CHEAP_START, "-Dorg.slf4j.simpleLogger.showDateTime=true")
SASL = "quorum.auth.enableSasl"
SASL_SETTINGS = {  # Recent releases allow passwords only outside their FIPS mode.
    "quorum.auth.learnerRequireSasl": "true",
    "quorum.auth.serverRequireSasl": "true",
    "fips-mode": "false",
}
RECONFIG = "reconfigEnabled"
ADMIN = "super"  # the name and the password of the user who may change the members
RECONFIG_SETTINGS = {"DigestAuthenticationProvider.superDigest": make_digest_acl_credential(ADMIN, ADMIN)}
ADMIN_TIMEOUT_S = 2
# Before ZOOKEEPER-3860, a node announces the IP address on which it listens, and its peers call back without a proxy.
ANNOUNCES_IP_ADDRESS = re.compile(r"3\.[5-7]\.|3\.8\.[01]$")
LOGINS = """
QuorumServer { org.apache.zookeeper.server.auth.DigestLoginModule required user_peer="peer"; };
QuorumLearner { org.apache.zookeeper.server.auth.DigestLoginModule required username="peer" password="peer"; };
"""


class Registers(Session):
    """The client for `kv`. The data of each znode is a register."""

    def read(self, key: str) -> Any:
        return self.found(key)[0]

    def write(self, key: str, value: int) -> None:
        data = str(value).encode()
        with refused():
            try:
                self.zookeeper.set(f"/{key}", data)
            except exceptions.NoNodeError:
                self.zookeeper.create(f"/{key}", data)

    def cas(self, key: str, old: int, new: int) -> bool:
        value, version = self.found(key)
        if value is None or value != old:
            return False
        with refused():
            self.zookeeper.set(f"/{key}", str(new).encode(), version)
        return True

    def found(self, key: str) -> tuple[int | None, int | None]:
        """Return the value and its version, after a write that brings this session's server up to date.

        A server serves reads from its own copy, which may be stale, and `sync` relies on a leader that may have lost
        its quorum. Once a write returns, the server has applied every earlier write.
        """
        self.zookeeper.set("/", b"")
        try:
            data, stat = self.zookeeper.get(f"/{key}")
        except exceptions.NoNodeError:
            return None, None
        return int(data), stat.version


class PlainReads(Registers):
    """A client that reads without a preceding write, as most applications do."""

    def read(self, key: str) -> Any:
        try:
            return int(self.zookeeper.get(f"/{key}")[0])
        except exceptions.NoNodeError:
            return None


class ZooKeeper(Driver):
    """Apache ZooKeeper (3.10.0, or another version of Maven Central); options are lines of its zoo.cfg."""

    default_version = "3.10.0"
    program = "zookeeper-[0-9]*.jar"
    version_command = (*JAVA, "org.apache.zookeeper.version.VersionInfoMain")
    ports = {"peer": 2888, "election": 3888, "client": 2181}
    service = Service("client", {"ZOOKEEPER_CONNECT": "{nodes}"})
    failover_time = 3
    leaders_share_terms = False
    client_ports = ("client",)
    clients = {"kv": Registers, "operations": Trees}
    default_workloads = ("kv", "set")
    survives_disk_loss = True
    start_timeout = 60
    explore_options = {"snapCount": 20, "preAllocSize": 64}  # The size is in kB.
    tunables = {
        "snapCount": (None, None, 200, 2000),
        # These two decide how a follower catches up: from a diff in memory, from the log, or from a snapshot.
        "commitLogCount": (None, 5000, 50_000),
        "snapshotSizeFactor": (None, -1, 100),
        "autopurge.purgeInterval": (None, 1),  # In hours. A node also deletes old logs and snapshots at each start.
        SASL: (None, None, True),
        "extendedTypesEnabled": (None, "true", "true"),  # allows znodes with a TTL
    }
    members_min = sys.maxsize  # Lasting removals are untested with this driver.
    options_for = {"membership": {RECONFIG: "true"}}
    log_events = dict.fromkeys(("snapshot-transfer", "snapshot-installed"), "Getting a snapshot from leader")

    def __init__(self, version: str | None = None, options: Mapping[str, Any] | None = None) -> None:
        super().__init__(version, options)
        self.led: dict[int, int] = {}  # epoch -> its leader
        self.configured: set[int] = set()
        if re.match(r"3\.[0-5]\.", version or ""):  # In these releases, an empty node votes.
            self.survives_disk_loss = False
        if ANNOUNCES_IP_ADDRESS.match(version or ""):
            self.preferred_environment = "netns"
        self.uses_sasl = str(self.options.get(SASL)).lower() == "true"
        self.is_dynamic = str(self.options.get(RECONFIG)).lower() == "true"
        if self.is_dynamic:  # The nodes then replicate one list of addresses.
            self.links = "per_destination"

    def implements(self, method: str) -> bool:
        if method in ("remove_member", "add_member"):  # A new member is empty, and must not vote before it catches up.
            return self.survives_disk_loss and (self.is_dynamic or RECONFIG not in self.options)
        return super().implements(method)

    def unavailable(self) -> str | None:
        return java_lacks(8 if re.match(r"3\.\d\.", self.version or "") else 17)

    def packages(self) -> dict[str, Any]:
        itself = f"org.apache.zookeeper:zookeeper:{self.version or self.default_version}"
        others = ("io.dropwizard.metrics:metrics-core:4.1.12.1", "org.xerial.snappy:snappy-java:1.1.10.5")
        logger = ("org.slf4j:slf4j-api:2.0.13", "org.slf4j:slf4j-simple:2.0.13")  # Their versions must match.
        return {} if self.is_user_build else {"maven": [itself, *others, *logger]}

    def configure(self, node: Node) -> None:
        client = node.address("client")
        (node.directory / "myid").write_text(str(node.id))
        if node.id not in self.configured:  # Without this file, an empty node does not vote until it has caught up.
            (node.directory / "initialize").touch()
            self.configured.add(node.id)
        if self.uses_sasl:
            (node.directory / "jaas.conf").write_text(LOGINS)
        settings = {
            "dataDir": node.directory,
            "clientPortAddress": client.host,
            "clientPort": client.port,
            "admin.enableServer": "false",
            "tickTime": 250,  # In milliseconds. initLimit and syncLimit are in ticks.
            "initLimit": 10,
            "syncLimit": 8,
            "fastleader.maxNotificationInterval": 1000,
            **(SASL_SETTINGS if self.uses_sasl else {}),
            **(RECONFIG_SETTINGS if self.is_dynamic else {}),
            **self.options,
            **{f"server.{other}": self.server_entry(node, other) for other in node.peers},
        }
        (node.directory / "zoo.cfg").write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        (node.directory / "hosts").write_text("".join(f"{self.host(node, one)} node{one}\n" for one in node.peers))

    def server_entry(self, node: Node, other: int) -> str:
        """Return the addresses of the server `other` in this node's configuration."""
        ports = f"{node.peer(other).port}:{node.peer(other, 'election').port}"
        if self.is_dynamic:
            return f"node{other}:{ports}:participant;{node.peer(other, 'client')}"
        return f"node{other}:{ports}" if other == node.id else f"{node.peer(other).host}:{ports}"

    def host(self, node: Node, other: int) -> str:
        """Return the IP address to which this node resolves the name of the server `other`.

        A node announces the host on which it listens, and its peers would connect to it and bypass the proxies. So that
        host is a name. Peers resolve it to the proxy, or to 0.0.0.0, which makes them use the address in their zoo.cfg.
        """
        if other == node.id:
            return node.address().host
        return node.peer(other).host if self.is_dynamic else "0.0.0.0"

    def start(self, node: Node) -> list[object]:
        files = [f"-Djdk.net.hosts.file={node.directory / 'hosts'}"]
        if self.uses_sasl:
            files.append(f"-Djava.security.auth.login.config={node.directory / 'jaas.conf'}")
        return [*JAVA, *files, "org.apache.zookeeper.server.quorum.QuorumPeerMain", node.directory / "zoo.cfg"]

    async def ready(self, node: Node) -> None:
        _, writer = await asyncio.open_connection(*node.address("client"))
        writer.close()

    async def status(self, node: Node) -> Status:
        """Return the node's epoch and the leader of that epoch.

        A follower does not report its leader, so the driver remembers which node led each epoch.
        """
        file = node.directory / "version-2" / "currentEpoch"
        before = file.read_text() if file.exists() else ""
        server = await server_details(node)
        if server["Mode"] == "standalone":
            return Status(leader=node.id)
        if file.read_text() != before:
            raise ConnectionError("the node's epoch changed while its status was being read")
        epoch = int(before)
        if server["Mode"] == "leader":
            self.led[epoch] = node.id
        # A new leader reports the first zxid of its epoch at once, but its followers only after the next write. Round
        # up, so that idle replicas report the same position.
        return Status(leader=self.led.get(epoch), term=epoch, applied=max(int(server["Zxid"], 16), epoch << 32))

    async def digest(self, node: Node) -> str:
        """Return the size of this node's tree as its digest.

        Reading the tree would need a session, which is a write.
        """
        return f"{(await server_details(node))['Node count']} znodes"

    async def send_invalid_requests(self, node: Node) -> None:
        await asyncio.to_thread(send_invalid_requests, node)

    async def remove_member(self, node: Node, leader: Node) -> None:
        await asyncio.to_thread(reconfigure, leader, leaving=str(node.id))

    async def add_member(self, node: Node, leader: Node) -> None:
        await asyncio.to_thread(reconfigure, leader, joining=f"server.{node.id}={self.server_entry(leader, node.id)}")

    def documented(self, anomaly: str, faults: Collection[str]) -> str | None:
        if self.options.get("forceSync") == "no" and lost_in(POWER, anomaly, faults):
            return "with forceSync=no, ZooKeeper does not sync its transaction log; its guide lists this as unsafe"
        return None


async def server_details(node: Node) -> dict[str, str]:
    """Return the fields of the command `srvr`. Raises ConnectionError if the node is not serving."""
    reader, writer = await asyncio.open_connection(*node.address("client"))
    with closing(writer):
        writer.write(b"srvr")
        response = (await reader.read()).decode()
    if "Mode: " not in response:
        raise ConnectionError(response.strip())
    return dict(line.split(": ", 1) for line in response.splitlines() if ": " in line)


@contextmanager
def session(node: Node) -> Iterator[KazooClient]:
    zookeeper = KazooClient(str(node.address("client")), connection_retry={"max_tries": 0})
    try:
        zookeeper.start(timeout=ADMIN_TIMEOUT_S)
        yield zookeeper
    finally:
        zookeeper.stop()
        zookeeper.close()


def reconfigure(leader: Node, *, joining: str | None = None, leaving: str | None = None) -> None:
    """Add or remove a server. ZooKeeper also accepts a change that it has already made."""
    with session(leader) as zookeeper:
        zookeeper.add_auth_async("digest", f"{ADMIN}:{ADMIN}").get(timeout=ADMIN_TIMEOUT_S)
        zookeeper.reconfig_async(joining, leaving, new_members=None, from_config=-1).get(timeout=ADMIN_TIMEOUT_S)


def send_invalid_requests(node: Node) -> None:
    """Send a transaction whose second step fails, a write with a wrong version, and a step outside a transaction."""
    with session(node) as zookeeper:
        transaction = zookeeper.transaction()
        transaction.create("/invalid")
        transaction.delete("/invalid/missing")
        if not all(isinstance(result, Exception) for result in transaction.commit()):
            raise AssertionError("a transaction that deletes a missing znode was accepted")
        with suppress(exceptions.BadVersionError):
            zookeeper.set("/", b"", version=1 << 30)
            raise AssertionError("a write with a wrong version was accepted")
        # The library has no method for this. Any response will do, because releases differ in whether they reject it.
        response = zookeeper.handler.async_result()
        zookeeper._call(CheckVersion("/", -1), response)
        response.wait(ADMIN_TIMEOUT_S)
