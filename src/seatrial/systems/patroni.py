"""PostgreSQL under Patroni, with an etcd member beside each node: `pip install 'psycopg[binary]'`.

seatrial run --system patroni --workload set --option synchronous_mode=off --faults partition:leader
"""

import json
import os
import shutil
import sys
from collections.abc import Collection, Mapping, Sequence
from typing import Any

import httpx

from seatrial.api import Companion, Node, NotReady, password
from seatrial.systems.documented import FAILOVERS, lost_in
from seatrial.systems.postgres import ACCESS, ENTER, SETTINGS, Postgres
from seatrial.systems.versions import too_old

VERSION = "4.1.5"
SHORT_LEASES = "3.1.2"  # the last release that accepts a leader lease (`ttl`) under 20 s
LOGINS = ("SUPERUSER", "REPLICATION", "RESTAPI")
# Patroni silently ignores unknown PostgreSQL settings, so the start script checks their names first.
# It also writes the password to `pgpass`. That is a link to a deleted file, so the data directory does not hold it.
START = f"""{ENTER}
for name; do
    postgres --describe-config | cut -f1 | grep -qixF -- "$name" || {{ echo "unknown option: $name" >&2; exit 64; }}
done
pgpass=$(mktemp); exec 9<> "$pgpass"; rm "$pgpass"; ln -sfn /proc/$$/fd/9 pgpass
exec "$PROGRAM" patroni.yml
"""


async def request(node: Node, method: str, path: str, **arguments: Any) -> httpx.Response:
    async with httpx.AsyncClient(trust_env=False, verify=False, timeout=30, auth=("postgres", password())) as http:
        return (await http.request(method, f"http://{node.address('rest')}{path}", **arguments)).raise_for_status()


class Patroni(Postgres):
    """PostgreSQL under Patroni. The version is that of Patroni.

    The options are `synchronous_mode` (strict, on or off), `ttl` in seconds, `postgres_version`, and those of the
    system `postgres`.
    """

    program = "patroni"
    ports = {"peer": 5432, "rest": 8008}
    links = "per_destination"  # The nodes publish their addresses in etcd.
    majority_serves = True  # It fails over, unlike plain PostgreSQL.
    removed_nodes = "stopped"  # A standby leaves the cluster by stopping.
    members_min = sys.maxsize  # Lasting removals are untested with this driver.

    def __init__(self, version: str | None = None, options: Mapping[str, Any] | None = None) -> None:
        asked = str((options or {}).get("ttl", ""))
        if not (shutil.which(self.program) or self.is_user_build):
            self.default_version = SHORT_LEASES if asked.isdecimal() and int(asked) < 20 else VERSION
        super().__init__(version or self.default_version, options)
        # On a host without etcd, fetch its wheel, which takes seconds. Building the current release takes minutes.
        etcd = None if shutil.which(os.environ.get("SEATRIAL_ETCD") or "etcd") else "3.5.1"
        timeouts = {"heartbeat_interval": 50, "election_timeout": 500}
        self.companions = {"etcd": Companion("etcd", version=etcd, options=timeouts)}
        self.synchronous = self.take_option("synchronous_mode", ("strict", "on", "off"))
        self.server_version = str(self.options.pop("postgres_version", "")) or None
        shortest = 5 if self.version and self.version.split(".")[:2] < ["3", "2"] else 20
        ttl = str(self.options.pop("ttl", shortest))
        if not ttl.isdecimal() or int(ttl) < shortest:
            raise ValueError(f"ttl={ttl} is not valid; this version of Patroni requires at least {shortest} seconds")
        self.ttl = int(ttl)
        # A failover waits for the leader lease to expire, and then for the standbys to query each other.
        self.failover_time = self.ttl + 3

    def unavailable(self) -> str | None:
        return too_old(self, "Patroni", self.version, "2.1.2", "it cannot use psycopg 3") or self.server_too_old()

    def prepare_host(self) -> None:
        self.version_command = (self.program, "--version")

    def packages(self) -> dict[str, Any]:
        patroni = [f"patroni[etcd3]=={self.version}", "psycopg[binary]"] if self.version else []
        return {"pip": patroni, **super().packages()}

    def configure(self, node: Node) -> None:
        cluster = {
            "ttl": self.ttl,
            "loop_wait": 1,
            "retry_timeout": (self.ttl - 1) // 2,
            "synchronous_mode": self.synchronous != "off",
            "synchronous_mode_strict": self.synchronous == "strict" and len(node.peers) > 1,
            "postgresql": {"use_pg_rewind": True, "parameters": {**SETTINGS, **self.options}},
        }
        settings = {
            "scope": "trial",
            "name": f"n{node.id}",
            "restapi": {"listen": str(node.address("rest")), "connect_address": str(node.peer(node.id, "rest"))},
            "etcd3": {"host": str(node.address("etcd_client")), "use_proxies": True},  # Use only the local member.
            "bootstrap": {"dcs": cluster, "initdb": [{"locale": "C"}, {"encoding": "UTF8"}, {"wal-segsize": "1"}]},
            "postgresql": {
                "listen": str(node.address("peer")),
                "connect_address": str(node.peer(node.id)),
                "data_dir": str(node.directory / "cluster"),
                "pgpass": str(node.directory / "pgpass"),
                "basebackup": {"checkpoint": "fast"},
                "remove_data_directory_on_rewind_failure": True,
                "pg_hba": [ACCESS],
            },
            "watchdog": {"mode": "off"},
        }
        (node.directory / "patroni.yml").write_text(json.dumps(settings, indent=1))

    def environment(self, node: Node) -> dict[str, str]:
        users = {f"PATRONI_{login}_USERNAME": "postgres" for login in LOGINS}
        passwords = {f"PATRONI_{login}_PASSWORD": password() for login in LOGINS}
        return {"HOME": str(node.directory), "PROGRAM": self.program, **users, **passwords}

    def start(self, node: Node) -> list[object]:
        return ["sh", "-c", START, "patroni", node.directory, self.initdb() or "initdb", *self.options]

    async def ready(self, node: Node) -> None:
        try:
            await super().ready(node)
        except Exception as error:
            raise NotReady(f"Patroni has not started PostgreSQL: {error}") from error

    async def form(self, nodes: Sequence[Node]) -> None:
        """Form the cluster and wait until a failover is possible.

        In synchronous mode, that requires a synchronous standby.
        """
        await super().form(nodes)
        if self.synchronous != "off" and len(nodes) > 1:
            members = (await request(nodes[0], "GET", "/cluster")).json()["members"]
            if all(member["role"] != "sync_standby" for member in members):
                raise NotReady("there is no synchronous standby")

    async def transfer_leadership(self, leader: Node, successor: Node) -> None:
        await request(leader, "POST", "/switchover", json={"leader": f"n{leader.id}"})

    async def remove_member(self, node: Node, leader: Node) -> None:
        """Ensure that another node holds the leader lock. A standby leaves the cluster by stopping.

        A primary must not simply lose its disk, because nothing replaces it while it has no synchronous standby.
        """
        if node.id == leader.id:
            await self.transfer_leadership(leader, leader)
            raise NotReady("the node was the primary, and has switched over")
        await request(leader, "GET", "/primary")

    async def add_member(self, node: Node, leader: Node) -> None:
        """Do nothing. An empty node registers itself in etcd, and takes a base backup from the primary."""

    def documented(self, anomaly: str, faults: Collection[str]) -> str | None:
        if lost_in(FAILOVERS, anomaly, faults) and self.synchronous == "off":
            return "in asynchronous mode, Patroni may lose committed transactions to ensure availability"
        if lost_in(FAILOVERS, anomaly, faults) and self.synchronous == "on":
            return "without synchronous_mode_strict, a primary commits alone when no standby is available"
        if anomaly == "nonlinearizable" and "pause" in faults:
            return "without a watchdog, a paused primary serves clients until Patroni runs again and demotes it"
        if anomaly == "incompatible-order" and lost_in(FAILOVERS, anomaly, faults):
            return "even in synchronous mode, a transaction can become visible before it is replicated, and be lost"
        return super().documented(anomaly, faults)
