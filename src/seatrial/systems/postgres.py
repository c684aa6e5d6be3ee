"""PostgreSQL with streaming replication: `pip install 'psycopg[binary]'`.

seatrial run --system postgres --option isolation=repeatable-read --faults kill,partition
"""

import base64
import hashlib
import hmac
import shutil
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import psycopg
from psycopg.conninfo import conninfo_to_dict

from seatrial.api import Client, Driver, Failed, Node, Service, Status, password
from seatrial.systems.documented import CRASHES, POWER, lost_in
from seatrial.systems.versions import is_before, too_old

PRIMARY = 1
GUARANTEES = {  # The consistency level that PostgreSQL documents for each isolation level.
    "serializable": "serializable",
    "repeatable-read": "snapshot-isolation",
    "read-committed": "read-committed",
    "read-uncommitted": "read-committed",
}
LOGIN = "user=postgres dbname=postgres sslmode=disable gssencmode=disable connect_timeout=2"
# Each status query logs in, which with SCRAM would take the harness about 10 ms.
ACCESS = "host all,replication all all password"
URLS = {
    "DATABASE_URL": "postgresql://postgres:{password}@{primary}/postgres",
    "JDBC_DATABASE_URL": "jdbc:postgresql://{primary}/postgres?user=postgres&password={password}",
    "PGHOST": "{primary_host}",
    "PGPORT": "{primary_port}",
    "PGUSER": "postgres",
    "PGPASSWORD": "{password}",
    "PGDATABASE": "postgres",
    "PGSSLMODE": "disable",
}
SETTINGS = {
    "unix_socket_directories": "",
    "shared_buffers": "16MB",
    "dynamic_shared_memory_type": "mmap",  # The default leaves files in /dev/shm after a kill.
    "deadlock_timeout": "20ms",  # The default is half of a client's timeout.
    "wal_keep_size": "1GB",
    "wal_retrieve_retry_interval": "200ms",
}
TABLES = """
CREATE TABLE IF NOT EXISTS lists (key text PRIMARY KEY, value bigint[]);
CREATE TABLE IF NOT EXISTS registers (key text PRIMARY KEY, value bigint);
CREATE TABLE IF NOT EXISTS accounts (key text PRIMARY KEY, value bigint)
"""
APPEND = """
INSERT INTO lists VALUES (%s, ARRAY[%s::bigint]) ON CONFLICT (key) DO UPDATE SET value = lists.value || excluded.value
"""
WRITE = "INSERT INTO registers VALUES (%s, %s) ON CONFLICT (key) DO UPDATE SET value = excluded.value"
STATUS = """
SELECT pg_is_in_recovery(), current_setting('primary_conninfo'),
    CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END - '0/0'
"""
DIGEST = """
SELECT md5(string_agg(row, '' ORDER BY row)) FROM (
    SELECT lists::text AS row FROM lists UNION ALL SELECT registers::text FROM registers
    UNION ALL SELECT accounts::text FROM accounts) AS rows
"""
# An asynchronous commit is visible before it is flushed, which takes at most three times wal_writer_delay.
AWAIT_FLUSH = """
SELECT pg_sleep_for(3 * current_setting('wal_writer_delay')::interval)
WHERE current_setting('synchronous_commit') = 'off'
"""
# Debian's wrappers in /usr/bin may select another version, so all programs are taken from the directory of initdb.
ENTER = 'set -e; cd "$1"; PATH=$(dirname "$(readlink -f "$(command -v "$2")")"):$PATH; shift 2'
# The data directory gets its name only when it is complete, so a node that is killed during set-up starts over.
# A standby takes the password from its environment. With --write-recovery-conf, it would be in the data directory.
START = f"""{ENTER}; primary=$1; shift
if [ ! -d cluster ]; then
    rm -rf new
    if [ -z "$primary" ]; then
        echo "$PGPASSWORD" | initdb --auth=password --username=postgres --pwfile=/dev/stdin \\
            --locale=C --encoding=UTF8 --wal-segsize=1 --pgdata=new
        echo '{ACCESS}' >> new/pg_hba.conf
    else
        until pg_basebackup --checkpoint=fast --dbname="$primary" --pgdata=new; do sleep 0.2; done
        echo "primary_conninfo = '$primary'" >> new/postgresql.auto.conf
        touch new/standby.signal
        sync new/postgresql.auto.conf new/standby.signal new
    fi
    mv new cluster
    sync . cluster/pg_hba.conf
fi
exec postgres -D cluster "$@"
"""


def settings_for(version: str | None) -> dict[str, str]:
    """Return SETTINGS under the names of a release. A segment has 1 MB."""
    if not is_before(version, "13"):
        return SETTINGS
    return {name: value for name, value in SETTINGS.items() if name != "wal_keep_size"} | {"wal_keep_segments": "1024"}


def dsn(*nodes: Node) -> str:
    hosts, ports = zip(*(node.address("peer") for node in nodes), strict=True)
    return f"host={','.join(hosts)} port={','.join(map(str, ports))} {LOGIN} password={password()}"


def cheap_verifier() -> str:
    """Return the stored form of the password (RFC 5803), with one iteration. A random password needs no more."""
    salt = b"seatrial"
    salted = hashlib.pbkdf2_hmac("sha256", password().encode(), salt, 1)
    client_key, server_key = (hmac.digest(salted, name, "sha256") for name in (b"Client Key", b"Server Key"))
    parts = (base64.b64encode(part).decode() for part in (salt, hashlib.sha256(client_key).digest(), server_key))
    return "SCRAM-SHA-256$1:{}${}:{}".format(*parts)


async def query(node: Node, statement: str) -> Any:
    """Run a statement on a new connection, and return its first row if it has results."""
    async with await psycopg.AsyncConnection.connect(dsn(node), autocommit=True) as connection:
        cursor = await connection.execute(statement)
        return await cursor.fetchone() if cursor.description else None


class Connection(Client):
    """A client that connects to the first node that accepts writes. It tries its assigned node first.

    Its methods block, so a timeout does not cancel the statement. Cancelling a commit that waits for a synchronous
    standby would make the transaction visible before it is replicated.
    """

    any_node = True
    isolation = "read-committed"
    db: Any = None

    def open(self) -> None:  # type: ignore[override]  # Blocking methods run in a thread.
        self.db = self.connect(dsn(self.node, *self.nodes) + " target_session_attrs=read-write")

    def connect(self, address: str) -> Any:
        return psycopg.connect(address, autocommit=True, options="-c lock_timeout=1s")

    def node_of(self, db: Any) -> int:
        return next(node.id for node in self.nodes if node.address("peer") == (db.info.host, db.info.port))

    @contextmanager
    def transaction(self, db: Any) -> Iterator[None]:
        """Commit the statements of the block. Raises Failed only if the transaction definitely did not commit."""
        try:
            self.served_by = self.node_of(db)
            db.execute(f"BEGIN ISOLATION LEVEL {self.isolation.replace('-', ' ')}")
            yield
        except (psycopg.Error, Failed) as error:  # COMMIT was never sent.
            try:
                db.rollback()
            except psycopg.Error:
                raise Failed(repr(error), reconnect=True) from error
            raise Failed(repr(error)) from error
        try:
            db.execute("COMMIT")
        except psycopg.errors.SerializationFailure as error:  # After any other error, it may have committed.
            raise Failed(repr(error)) from error

    def select(self, db: Any, table: str, key: str) -> Any:
        row = db.execute(f"SELECT value FROM {table} WHERE key = %s", (key,)).fetchone()
        return row[0] if row else None

    def close(self) -> None:  # type: ignore[override]
        if self.db is not None:
            self.db.close()


class Registers(Connection):
    """The client for `kv` and `set`."""

    def read(self, key: str) -> Any:
        with self.transaction(self.db):
            return self.select(self.db, "registers", key)

    def write(self, key: str, value: int) -> None:
        with self.transaction(self.db):
            self.db.execute(WRITE, (key, value))

    def cas(self, key: str, old: int, new: int) -> bool:
        with self.transaction(self.db):
            cursor = self.db.execute("UPDATE registers SET value = %s WHERE key = %s AND value = %s", (new, key, old))
            return bool(cursor.rowcount)


class Transactions(Connection):
    """The client for `txn` and `bank`. With `standby_reads`, read-only transactions go to the client's own node."""

    standby_reads = False
    own: Any = None

    def reader(self) -> Any:
        if self.standby_reads and self.own is None:
            try:
                self.own = self.connect(dsn(self.node))
            except psycopg.Error as error:
                raise Failed(repr(error), reconnect=True) from error
        return self.own or self.db

    def txn(self, operations: list[list[Any]]) -> list[list[Any]]:
        db = self.db if any(f == "append" for f, _, _ in operations) else self.reader()
        results = []
        with self.transaction(db):
            for f, key, value in operations:
                if f == "append":
                    db.execute(APPEND, (key, value))
                results.append([f, key, value if f == "append" else self.select(db, "lists", key)])
        return results

    def create(self, key: str, balances: Mapping[str, int]) -> None:
        with self.transaction(self.db):
            self.db.cursor().executemany(
                "INSERT INTO accounts VALUES (%s, %s) ON CONFLICT DO NOTHING", balances.items()
            )

    def transfer(self, key: str, value: Mapping[str, Any]) -> None:
        with self.transaction(self.db):
            for account, change in ((value["from"], -value["amount"]), (value["to"], value["amount"])):
                if (balance := self.select(self.db, "accounts", account) + change) < 0:
                    raise Failed("insufficient funds")
                self.db.execute("UPDATE accounts SET value = %s WHERE key = %s", (balance, account))

    def read(self, key: str) -> dict[str, int]:
        with self.transaction(db := self.reader()):
            balances = dict(db.execute("SELECT key, value FROM accounts").fetchall())
            if not balances and db.execute("SELECT pg_is_in_recovery()").fetchone()[0]:
                raise Failed("the standby has not yet applied the creation of the accounts")
            return balances

    def close(self) -> None:  # type: ignore[override]
        if self.own is not None:
            self.own.close()
        super().close()


class Postgres(Driver):
    """PostgreSQL with node 1 as the primary and the other nodes as standbys. There is no failover.

    The options are `isolation`, `reads` (primary or standby), and any setting of postgresql.conf.
    """

    program = "postgres"
    ports = {"peer": 5432}
    service = Service("peer", URLS, "postgres")
    start_timeout = 90
    # PostgreSQL does not fail over. This value makes faults last longer than a restart.
    failover_time: float | None = 2
    majority_serves = False  # Node 1 is always the primary.
    unprivileged = True
    rolls_back = True  # After the crash of a backend, a standby replays its log again.
    search_workloads = ("kv", "set")  # Rounds and some items of the checklist require registers.
    maintenance = ("checkpoint",)
    tunables = {"max_wal_size": (None, "2MB")}

    def __init__(self, version: str | None = None, options: Mapping[str, Any] | None = None) -> None:
        super().__init__(version, options)
        self.server_version = version
        self.isolation = self.take_option("isolation", GUARANTEES)
        standby = self.take_option("reads", ("primary", "standby")) == "standby"
        if standby and self.isolation == "serializable":
            raise ValueError("a standby cannot run serializable transactions; add --option isolation=repeatable-read")
        level = GUARANTEES[self.isolation]
        client = Transactions.configured(isolation=self.isolation, consistency=level, standby_reads=standby)
        self.clients = {"txn": client, "bank": client, "kv": Registers}

    def initdb(self) -> str | None:
        """Return this host's initdb. Debian keeps it off the PATH, in a directory for each major version."""
        if self.is_user_build and Path(self.program).name == "postgres":
            return str(Path(self.program).resolve().with_name("initdb"))
        if not self.server_version and (on_path := shutil.which("initdb")):
            return on_path
        debian = sorted(Path("/usr/lib/postgresql").glob(f"{self.server_version or '[0-9][0-9]'}/bin/initdb"))
        return str(debian[-1]) if debian else None

    def unavailable(self) -> str | None:
        if self.is_user_build and not (Path(self.program).name == "postgres" and Path(str(self.initdb())).exists()):
            return f"{self.program} must be the program postgres of an installation, with initdb beside it"
        return self.server_too_old()

    def server_too_old(self) -> str | None:
        return too_old(self, "PostgreSQL", self.server_version, "12", "its standbys do not report their primary")

    def prepare_host(self) -> None:
        script = f"{ENTER}; command -v postgres; postgres --version"
        self.version_command = ("sh", "-c", script, "sh", "/", self.initdb() or "initdb")

    def packages(self) -> dict[str, Any]:
        if self.initdb():
            return {}
        if self.server_version:
            return {"conda": {f"postgresql={self.server_version}": "initdb"}}
        return {"debian": {"postgresql": "initdb"}, "conda": {"postgresql": "initdb"}}

    def environment(self, node: Node) -> dict[str, str]:
        return {"PGPASSWORD": password()}

    def start(self, node: Node) -> list[object]:
        own, primary = node.address("peer"), node.peers[PRIMARY]
        source = f"host={primary.host} port={primary.port} application_name=n{node.id} {LOGIN}"
        defaults = settings_for(self.program_version or self.server_version)
        settings = {"listen_addresses": own.host, "port": own.port, **defaults, **self.options}
        return [
            *("sh", "-c", START, "postgres", node.directory, self.initdb() or "initdb"),
            "" if node.id == PRIMARY else source,
            *(f"--{name}={value}" for name, value in settings.items()),
        ]

    async def ready(self, node: Node) -> None:
        await query(node, "SELECT 1")

    async def form(self, nodes: Sequence[Node]) -> None:
        primary = nodes[((await self.status(nodes[0])).leader or PRIMARY) - 1]
        # Commit locally, so that the tables are durable whichever options the user has set.
        login = f"ALTER ROLE postgres PASSWORD '{cheap_verifier()}'"
        await query(primary, f"SET synchronous_commit = local; {login}; {TABLES}")
        for node in nodes:
            await query(node, "SELECT FROM accounts")

    async def status(self, node: Node) -> Status:
        is_standby, source, position = await query(node, STATUS)
        upstream = conninfo_to_dict(source)
        address = f"{upstream.get('host')}:{upstream.get('port')}"
        leader = next((id for id, at in node.peers.items() if str(at) == address), None) if is_standby else node.id
        return Status(leader=leader, applied=int(position))

    async def digest(self, node: Node) -> str:
        if len(node.peers) > 1:
            await query(node, AWAIT_FLUSH)
        return str((await query(node, DIGEST))[0])

    async def maintain(self, operation: str, node: Node) -> None:
        await query(node, "CHECKPOINT")

    async def select(self, node: Node, sql: str) -> Sequence[Sequence[Any]]:
        async with await psycopg.AsyncConnection.connect(dsn(node)) as connection:
            await connection.set_read_only(True)
            try:
                return list(await (await connection.execute(sql)).fetchall())
            except psycopg.OperationalError:
                raise
            except psycopg.Error as error:
                raise ValueError(f"the query failed: {error}") from error

    def documented(self, anomaly: str, faults: Collection[str]) -> str | None:
        if anomaly == "wrong-total" and GUARANTEES[self.isolation] == "read-committed":
            return "at READ COMMITTED, a transaction can overwrite a row that changed after it was read"
        for name, causes in (("synchronous_commit", CRASHES), ("fsync", POWER)):
            if str(self.options.get(name)).lower() in ("off", "false") and lost_in(causes, anomaly, faults):
                return f"with {name}=off, a crash can lose transactions that were reported as committed"
        return None
