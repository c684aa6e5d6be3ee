"""Recognizes the databases among a project's services, and queries them with the clients in their own images."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from seatrial.harness.cluster.driver import NoAnswer
from seatrial.harness.compose.service import Service
from seatrial.harness.containers.container import join_command
from seatrial.harness.systems.toml_driver import output_of

# These scripts log in with the variables of the official images, and run the query in their first argument.
PSQL: Final = """
setting() { if [ -n "$2" ]; then cat "$2"; else printf %s "$1"; fi; }
export PGUSER="$(setting "${POSTGRES_USER:-postgres}" "$POSTGRES_USER_FILE")"
export PGDATABASE="$(setting "${POSTGRES_DB:-$PGUSER}" "$POSTGRES_DB_FILE")"
export PGPASSWORD="$(setting "$POSTGRES_PASSWORD" "$POSTGRES_PASSWORD_FILE")"
export PGOPTIONS='-c default_transaction_read_only=on'
exec psql -XAtw -h 127.0.0.1 -v VERBOSITY=terse -c "SELECT row_to_json(q) FROM ($1
) q"
"""
MYSQL: Final = """
file="${MARIADB_ROOT_PASSWORD_FILE:-$MYSQL_ROOT_PASSWORD_FILE}"
export MYSQL_PWD="${MARIADB_ROOT_PASSWORD:-${MYSQL_ROOT_PASSWORD:-$(cat "${file:-/dev/null}")}}"
exec "$(command -v mariadb || echo mysql)" -BN -uroot -e "START TRANSACTION READ ONLY; $1" \\
    "${MARIADB_DATABASE:-$MYSQL_DATABASE}"
"""
REDIS: Final = ("redis-cli", "-e", "EVAL_RO", "return redis.call(unpack(ARGV))", "0")
INVALID_QUERY: Final = re.compile(r"\b(ERROR:|ERROR 1\d{3}|ERR|WRONGTYPE|NOAUTH) .*")


class Database(NamedTuple):
    """A kind of database whose commits the proxy can read."""

    protocol: str
    port: int
    images: str  # A pattern for the name of its images.

    @property
    def speaks_sql(self) -> bool:
        return self.protocol != "redis"

    async def select(self, directory: Path, query: str) -> Sequence[Sequence[Any]]:
        """Run a read-only query in the container with this data directory. Raises NoAnswer or ValueError."""
        script = PSQL if self.protocol == "postgres" else MYSQL
        command = ["/bin/sh", "-c", script, "select", query.strip().rstrip(";")]
        if not self.speaks_sql:
            command = [*REDIS, *shlex.split(query)]
        try:
            output = await output_of(join_command(directory, command), {})
        except NoAnswer as error:
            if found := INVALID_QUERY.search(str(error)):
                raise ValueError(f"the query failed: {found[0]}") from error
            raise
        lines = output.split("\n")[:-1]
        if self.protocol == "postgres":
            return [tuple(json.loads(line).values()) for line in lines]
        return [tuple(map(_value, line.split("\t"))) for line in lines if line]


DATABASES: Final = (
    Database("postgres", 5432, "postgres(ql)?|postgis|pgvector|timescaledb"),
    Database("mysql", 3306, "mysql(-server)?|mariadb|percona(-server)?"),
    Database("redis", 6379, "redis(-stack-server)?|valkey"),
)


def database_of(service: Service) -> Database | None:
    """Return the database that a service runs on its usual port, judging by the name of its image."""
    name = re.split(r"[:@.]", service.image.rpartition("/")[2])[0]
    options = " ".join(service.command or ())
    ports = re.findall(r"(?:\bport[= ]|(?<!\S)-[pP] ?)(\d+)", options)
    ports += [value for variable, value in service.variables().items() if "PORT" in variable]
    for database in DATABASES:
        is_usual = set(ports) <= {str(database.port)} and database.port in (service.tcp_ports() or [database.port])
        if re.fullmatch(database.images, name) and is_usual:
            return database
    return None


def _value(text: str) -> int | str | None:
    if re.fullmatch(r"0|-?[1-9]\d{0,19}", text):
        return int(text)
    return None if text == "NULL" else text
