"""MariaDB with Galera, in which every node accepts writes: `pip install pymysql`.

seatrial run --system galera --option innodb_snapshot_isolation=OFF --faults none
"""

import asyncio
import hashlib
import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import pymysql

from seatrial.api import Client, Driver, Failed, Node, NotReady, Service, Status, password

# The consistency level that Seatrial expects at each isolation level. Galera's manual does not promise snapshot
# isolation, and SERIALIZABLE applies only within one node.
GUARANTEES = {
    "repeatable-read": "snapshot-isolation",
    "serializable": "snapshot-isolation",
    "read-committed": "read-committed",
    "read-uncommitted": "read-uncommitted",
}
ROLLED_BACK = {
    1020,
    1213,
}  # The error codes of a failed COMMIT: "record has changed", and deadlock, which includes a failed certification.
UNAVAILABLE = {1047, 1053, 1205, 1213, 1317, 1927}  # The error codes of a node that cannot serve at the moment.
URLS = {
    "DATABASE_URL": "mysql://root:{password}@{primary}/trial",
    "JDBC_DATABASE_URL": "jdbc:mariadb://{primary}/trial?user=root&password={password}",
}
# Each node runs this at its start, without replicating it. The hash does not reveal the password.
ACCOUNT = """SET SESSION wsrep_on = OFF;
GRANT ALL ON *.* TO root@'%' IDENTIFIED BY PASSWORD '*{hash}' WITH GRANT OPTION;
"""
SETTINGS = {
    "loose_innodb_snapshot_isolation": "ON",  # The default since MariaDB 11.6.2.
    "innodb_flush_log_at_trx_commit": 1,
    "wsrep_sync_wait": 1,
    "wsrep_on": "ON",
    "binlog_format": "ROW",
    "innodb_autoinc_lock_mode": 2,
    "innodb_use_native_aio": 0,  # Disk faults cannot intercept asynchronous I/O.
    "innodb_buffer_pool_size": "32M",
    "innodb_log_file_size": "8M",
    "innodb_lock_wait_timeout": 1,
    "skip_name_resolve": 1,
    "socket": "../socket",
}
# A new view must be given longer than the suspicion of a silent node takes. Otherwise a majority can lose its quorum.
TIMEOUTS = (
    "evs.suspect_timeout=PT2S;evs.inactive_timeout=PT4S;evs.install_timeout=PT4S;evs.keepalive_period=PT0.5S;"
    "pc.wait_prim_timeout=P1D"
)
TABLES = {"lists": "text", "registers": "bigint", "accounts": "bigint"}
STATUS = ("wsrep_local_state_comment", "wsrep_last_committed", "wsrep_cluster_status", "wsrep_cluster_size")
# If all nodes are connected but have had no quorum for this long, the driver restores it, as an operator would.
NO_QUORUM_S = 10
APPEND = "INSERT INTO trial.lists VALUES (%s, %s) ON DUPLICATE KEY UPDATE value = CONCAT(value, ' ', VALUES(value))"
WRITE = "INSERT INTO trial.registers VALUES (%s, %s) ON DUPLICATE KEY UPDATE value = VALUES(value)"
# All programs are taken from the installation that has the program $0.
ENTER = 'set -e; base=$(dirname "$(dirname "$(readlink -f "$(command -v "$0")")")"); PATH=$base/sbin:$base/bin:$PATH'
# The start script writes the node's last committed position to a file. It then waits until `Galera.operate` has told it
# to either join or bootstrap.
# That file is outside the node's directory, in which disk faults and exploration expect only the node's own writes.
START = (
    ENTER
    + """; cd "$1"; echo $$ > pid; mkdir -p data
provider=$(find "$base"/lib*/galera* /usr/lib*/galera* -name libgalera_smm.so 2>/dev/null | head -n 1)
set -- --defaults-file="$PWD/my.cnf" --basedir="$base"
provider=--wsrep-provider=${provider:?libgalera_smm.so is not installed}
if grep -qs '^uuid:.*[1-9]' data/grastate.dat; then
    at=$(mariadbd "$@" "$provider" --wsrep-recover 2>&1 | sed -n 's/.*Recovered position: //p')
fi
echo "${at:-none:-1}" > position
until [ -s "$PWD.role" ]; do sleep 0.1; done
rm position
if [ "$(cat "$PWD.role")" = bootstrap ]; then
    if [ -f data/grastate.dat ]; then
        rm -f data/gvwstate.dat; sed -i 's/^safe_to_bootstrap: 0/safe_to_bootstrap: 1/' data/grastate.dat
    else
        mariadb-install-db "$@" --skip-test-db --force --wsrep-on=OFF
    fi
    set -- "$@" --wsrep-new-cluster
fi
exec mariadbd "$@" "$provider" --init-file="$PWD/account.sql" ${at:+--wsrep-start-position=$at}
"""
)
# A separate thread pool, because queries to a paused node would exhaust asyncio's small default pool.
THREADS = ThreadPoolExecutor(100)


def text_of(file: Path) -> str:
    with suppress(FileNotFoundError, ProcessLookupError):
        return file.read_text().strip()
    return ""


def connect(node: Node, timeout: float) -> Any:
    host, port = node.address("sql")
    timeouts = {"connect_timeout": timeout, "read_timeout": timeout}
    return pymysql.connect(
        host=host, port=port, user="root", password=password(), autocommit=True, ssl_disabled=True, **timeouts
    )


async def query(node: Node, *statements: str) -> Any:
    """Run statements on a new connection, and return the rows of the last one."""

    def run() -> Any:
        with closing(connect(node, 5)) as db, db.cursor() as cursor:
            for statement in statements:
                cursor.execute(statement)
            return cursor.fetchall()

    return await asyncio.wrap_future(THREADS.submit(run))


class Connection(Client):
    """A client of one node."""

    isolation = "repeatable-read"
    db: Any = None

    def open(self) -> None:  # type: ignore[override]  # Blocking methods run in a thread.
        self.db = connect(self.node, 2 * self.timeout)
        self.cursor = self.db.cursor()
        self.cursor.execute(f"SET SESSION TRANSACTION ISOLATION LEVEL {self.isolation.replace('-', ' ')}")

    @contextmanager
    def transaction(self) -> Iterator[None]:
        """Commit the statements of the block. Raises Failed only if the transaction definitely did not commit."""
        try:
            self.db.begin()
            yield
        except (pymysql.Error, Failed) as error:  # COMMIT was never sent.
            try:
                self.db.rollback()
            except pymysql.Error:
                raise Failed(repr(error), reconnect=True) from error
            raise Failed(repr(error)) from error
        try:
            self.db.commit()
        except pymysql.Error as error:
            if error.args[0] in ROLLED_BACK and self.is_in_primary_component():
                raise Failed(repr(error)) from error
            raise

    def is_in_primary_component(self) -> bool:
        """Return whether a failed COMMIT is definite. A node that has lost the group also reports a deadlock."""
        self.cursor.execute("SHOW STATUS LIKE 'wsrep_cluster_status'")
        return bool(self.cursor.fetchone()[1] == "Primary")

    def select(self, table: str, key: str) -> Any:
        self.cursor.execute(f"SELECT value FROM trial.{table} WHERE name = %s", (key,))
        return (self.cursor.fetchone() or (None,))[0]

    def close(self) -> None:  # type: ignore[override]
        if self.db is not None:
            self.db.close()


class Registers(Connection):
    """The client for `kv` and `set`."""

    def read(self, key: str) -> Any:
        return self.select("registers", key)

    def write(self, key: str, value: int) -> None:
        with self.transaction():
            self.cursor.execute(WRITE, (key, value))


class Transactions(Connection):
    """The client for `txn` and `bank`."""

    def txn(self, operations: list[list[Any]]) -> list[list[Any]]:
        results = []
        with self.transaction():
            for f, key, value in operations:
                if f == "append":
                    self.cursor.execute(APPEND, (key, str(value)))
                results.append([f, key, value if f == "append" else (self.select("lists", key) or "").split()])
        return results

    def create(self, key: str, balances: Mapping[str, int]) -> None:
        with self.transaction():
            self.cursor.executemany("INSERT IGNORE INTO trial.accounts VALUES (%s, %s)", list(balances.items()))

    def transfer(self, key: str, value: Mapping[str, Any]) -> None:
        with self.transaction():
            for account, change in ((value["from"], -value["amount"]), (value["to"], value["amount"])):
                if (balance := self.select("accounts", account) + change) < 0:
                    raise Failed("insufficient funds")
                self.cursor.execute("UPDATE trial.accounts SET value = %s WHERE name = %s", (balance, account))

    def read(self, key: str) -> dict[str, int]:
        with self.transaction():
            self.cursor.execute("SELECT name, value FROM trial.accounts")
            return dict(self.cursor.fetchall())


class Galera(Driver):
    """MariaDB with Galera. The options are `isolation` and any setting of my.cnf."""

    program = "mariadbd"
    ports = {"peer": 4567, "ist": 4568, "sst": 4444, "sql": 3306}
    # State transfers must bypass the proxies. The receiver of a full transfer (SST) listens on the address that it
    # advertises. The donor of an incremental transfer (IST) connects only once, before a proxy has noticed the new
    # listener.
    client_ports = ("sql", "sst", "ist")
    service = Service("sql", URLS, "mysql")
    links = "per_destination"
    start_timeout = 120
    failover_time = 3
    leaderless = True
    restart_after_disk_errors = True
    search_workloads = ("kv", "set")  # Rounds and some items of the checklist require registers.
    maintenance = ("flush-tables",)
    tunables = {"wsrep_slave_threads": (None, 4)}
    unprivileged = True
    survives_disk_loss = True  # An empty node joins as a new member, and receives a full state transfer.
    restart_needs_all_nodes = True  # After all nodes have crashed, any of them may have the newest data.

    def __init__(self, version: str | None = None, options: Mapping[str, Any] | None = None) -> None:
        super().__init__(version, options)
        isolation = self.isolation = self.take_option("isolation", GUARANTEES)
        client = Transactions.configured(isolation=isolation, consistency=GUARANTEES[isolation])
        self.clients = {"txn": client, "bank": client, "kv": Registers}
        self.anchor = self.program if self.is_user_build else "wsrep_sst_rsync"
        self.version_command = ("sh", "-c", f"{ENTER}; command -v mariadbd; mariadbd --version", self.anchor)
        self.directories: dict[int, Path] = {}
        self.no_quorum_since: dict[int, float] = {}

    def unavailable(self) -> str | None:
        if self.is_user_build and not Path(self.program).resolve().match("*bin/mariadbd"):
            return f"{self.program} must be bin/mariadbd or sbin/mariadbd of an installation"
        return None

    def packages(self) -> dict[str, Any]:
        pin = f"={self.version}" if self.version else ""
        return {} if self.is_user_build else {"debian": {f"mariadb-server{pin}": "wsrep_sst_rsync"}}

    def configure(self, node: Node) -> None:
        provider = (
            f"gmcast.listen_addr=tcp://{node.address('peer')};ist.recv_bind={node.address('ist')};"
            f"ist.recv_addr={node.address('ist')};gcache.size=16M;{TIMEOUTS}"
        )
        settings = {
            "datadir": node.directory / "data",
            "tmpdir": node.directory,
            "bind_address": node.address("sql").host,
            "port": node.address("sql").port,
            "wsrep_node_name": f"n{node.id}",
            "wsrep_node_address": node.peer(node.id),
            "wsrep_sst_receive_address": node.address("sst"),
            "wsrep_cluster_address": "gcomm://" + ",".join(str(at) for id, at in node.peers.items() if id != node.id),
            **SETTINGS,
            **self.options,
            "wsrep_provider_options": f"{provider};{self.options.get('wsrep_provider_options', '')}".rstrip(";"),
        }
        lines = [f'{name} = "{value}"' for name, value in settings.items()]
        (node.directory / "my.cnf").write_text("\n".join(["[mysqld]", *lines, ""]))
        hashed = hashlib.sha1(hashlib.sha1(password().encode()).digest()).hexdigest().upper()
        (node.directory / "account.sql").write_text(ACCOUNT.format(hash=hashed))

    def start(self, node: Node) -> list[object]:
        self.directories[node.id] = node.directory
        self.no_quorum_since.pop(node.id, None)
        for stale in (node.directory / "position", node.directory.with_suffix(".role")):
            stale.unlink(missing_ok=True)
        return ["sh", "-c", START, self.anchor, node.directory]

    def operate(self, node: Node) -> None:
        """Tell each starting node whether to join or to bootstrap, as an operator would.

        Nodes join if any server is running. Otherwise, once all nodes have reported their positions, the node with the
        newest data bootstraps the cluster.
        """
        places = self.directories.values()
        positions = {place: int(at.rpartition(":")[2]) for place in places if (at := text_of(place / "position"))}
        if any(text_of(Path("/proc", text_of(place / "pid") or "0", "comm")) == "mariadbd" for place in places):
            roles = dict.fromkeys(positions, "join")
        elif len(positions) == len(node.peers):
            roles = {max(sorted(positions), key=positions.__getitem__): "bootstrap"}
        else:
            return
        for place, role in roles.items():
            if not place.with_suffix(".role").exists():
                place.with_suffix(".role").write_text(role)

    async def ready(self, node: Node) -> None:
        await self.status(node)

    async def form(self, nodes: Sequence[Node]) -> None:
        await query(nodes[0], "CREATE DATABASE IF NOT EXISTS trial")
        for table, kind in TABLES.items():
            await query(nodes[0], f"CREATE TABLE IF NOT EXISTS trial.{table} (name char(40) PRIMARY KEY, value {kind})")

    async def status(self, node: Node) -> Status:
        self.operate(node)
        try:
            state = dict(await query(node, f"SHOW STATUS WHERE Variable_name IN {STATUS}"))
        except pymysql.Error as error:
            raise NotReady(f"the node has not joined the cluster: {error}") from error
        synced, applied, component, size = map(state.get, STATUS)
        if component != "non-Primary" or size != str(len(node.peers)):
            self.no_quorum_since.pop(node.id, None)
        elif time.monotonic() > self.no_quorum_since.setdefault(node.id, time.monotonic()) + NO_QUORUM_S:
            self.no_quorum_since.clear()
            await query(node, "SET GLOBAL wsrep_provider_options = 'pc.bootstrap=YES'")
        if synced != "Synced":
            raise NotReady(f"the node's Galera state is {synced}, not Synced")
        return Status(applied=int(applied or 0))

    async def digest(self, node: Node) -> str:
        rows = [await query(node, f"SELECT * FROM trial.{table} ORDER BY name") for table in TABLES]
        return hashlib.sha256(repr(rows).encode()).hexdigest()[:32]

    async def maintain(self, operation: str, node: Node) -> None:
        await query(node, "FLUSH LOCAL TABLES")

    async def select(self, node: Node, sql: str) -> Sequence[Sequence[Any]]:
        try:
            return list(await query(node, "USE trial", "SET wsrep_sync_wait = 1", "START TRANSACTION READ ONLY", sql))
        except pymysql.Error as error:
            code = error.args[0] if error.args else None
            if isinstance(code, int) and 1000 <= code < 2000 and code not in UNAVAILABLE:
                raise ValueError(f"the query failed: {error}") from error
            raise

    def documented(self, anomaly: str, faults: Collection[str]) -> str | None:
        if anomaly == "wrong-total" and self.isolation.startswith("read-"):
            return "below REPEATABLE READ, a transaction can overwrite a row that changed after it was read"
        settings = {name.removeprefix("loose_"): str(value).lower() for name, value in self.options.items()}
        if anomaly == "nonlinearizable" and settings.get("wsrep_sync_wait") == "0":
            return "with wsrep_sync_wait=0, a read does not wait until its node has applied earlier commits"
        is_overwrite = anomaly in ("lost-update", "G-single", "wrong-total")
        if is_overwrite and settings.get("innodb_snapshot_isolation") in ("off", "false", "0"):
            return "without innodb_snapshot_isolation, a transaction can overwrite a row that changed after it was read"
        return None
