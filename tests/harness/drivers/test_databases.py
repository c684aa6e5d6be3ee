"""The drivers and clients of the databases, against the real servers."""

from __future__ import annotations

import asyncio
import importlib
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from seatrial.api import Failed, Node, Rng
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.drivers import registry
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.environments.spawn import spawn_cluster
from seatrial.harness.trial.live.phases import endpoints_of
from seatrial.harness.workloads.base import Request
from seatrial.harness.workloads.user_client import Session
from seatrial.history import OpType
from seatrial.inputs.plugins import BadExtension

WAIT_S = 120
pytestmark = pytest.mark.external


def real(test: Any) -> Any:
    return pytest.mark.slow(pytest.mark.full(test))


def module_of(system: str) -> Any:
    try:
        registry.by_name(system, None, {})  # This fetches the client library if it is missing.
    except BadExtension as error:
        pytest.skip(str(error))
    return importlib.import_module(f"seatrial.systems.{system}")


def run(system: str, scenario: Callable[[ProcessCluster], Awaitable[None]], nodes: int = 1, **options: Any) -> None:
    module_of(system)
    if reason := registry.unavailable(registry.by_name(system, None, options)):
        pytest.skip(reason)

    async def main() -> None:
        async with spawn_cluster(ClusterSpec(system=system, nodes=nodes, options=options)) as cluster:
            await scenario(cluster)
            assert not cluster.crashes()

    asyncio.run(main())


def client_of(cluster: ProcessCluster, workload: str = "bank") -> Any:
    client = cluster.driver.clients[workload].configured(timeout=WAIT_S)()
    client.nodes = cluster.places
    client.node = client.nodes[0]
    return client


@asynccontextmanager
async def registers(cluster: ProcessCluster) -> AsyncIterator[Callable[..., Awaitable[Any]]]:
    """Yield a function that retries a request until it succeeds, and returns its value."""
    session = Session(cluster.driver.clients["kv"].configured(timeout=10), endpoints_of(cluster), Rng(1))

    async def perform(*arguments: Any, **fields: Any) -> Any:
        async with asyncio.timeout(WAIT_S):
            while (done := await session.perform(Request(*arguments, **fields))).type is not OpType.OK:
                await asyncio.sleep(0.2)
        return done.value

    try:
        yield perform
    finally:
        await session.close()


@real
@pytest.mark.parametrize("system", ["postgres", "galera"])
def test_a_sql_client_reports_a_failure_only_if_the_transaction_cannot_have_committed(system: str) -> None:
    async def scenario(cluster: ProcessCluster) -> None:
        def connect() -> Any:
            (client := client_of(cluster)).open()
            return client

        def transaction(client: Any) -> Any:
            return client.transaction(client.db) if system == "postgres" else client.transaction()

        def execute(client: Any, statement: str) -> None:
            client.db.cursor().execute(statement.format("accounts" if system == "postgres" else "trial.accounts"))

        with closing(connect()) as first, closing(connect()) as second, closing(connect()) as third:
            first.create("", {"a": 10, "b": 10})
            with pytest.raises(Failed, match="insufficient funds"):
                first.transfer("", {"from": "a", "to": "b", "amount": 11})
            with pytest.raises(Failed) as conflict, transaction(first):
                execute(first, "SELECT * FROM {}")
                second.transfer("", {"from": "a", "to": "b", "amount": 1})
                execute(first, "UPDATE {} SET value = 0")
            assert not conflict.value.reconnect and first.read("") == {"a": 9, "b": 11}

            # The server dies before one client's statement, and before the other client's COMMIT.
            with pytest.raises(Exception, match=r"(?i)connection|server") as at_commit, transaction(third):
                execute(third, "UPDATE {} SET value = 0")
                with pytest.raises(Failed) as before_commit, transaction(second):
                    await cluster.kill(1)
                    execute(second, "SELECT * FROM {}")
            assert before_commit.value.reconnect and not isinstance(at_commit.value, Failed)

    run(system, scenario, isolation="repeatable-read")


@real
def test_a_standby_that_does_not_have_the_accounts_yet_fails_the_read() -> None:
    async def scenario(cluster: ProcessCluster) -> None:
        client, standby = client_of(cluster), cluster.places[1]
        await module_of("postgres").query(standby, "SELECT pg_wal_replay_pause()")
        async with asyncio.timeout(WAIT_S):
            while await module_of("postgres").query(standby, "SELECT pg_get_wal_replay_pause_state()") != ("paused",):
                await asyncio.sleep(0.05)
        client.node = standby
        with closing(client):
            client.open()
            client.create("", {"a": 10})
            with pytest.raises(Failed, match="standby has not yet applied"):
                client.read("")

    run("postgres", scenario, nodes=2, isolation="repeatable-read", reads="standby")


@pytest.mark.parametrize("component", ["Primary", "non-Primary"])
def test_a_galera_deadlock_at_commit_is_definite_only_in_the_primary_component(component: str) -> None:
    galera = module_of("galera")
    deadlock = galera.pymysql.OperationalError(1213, "Deadlock found")

    def commit() -> None:
        raise deadlock

    client = galera.Transactions()
    client.db = SimpleNamespace(begin=lambda: None, commit=commit)
    client.cursor = SimpleNamespace(execute=lambda statement: None, fetchone=lambda: ("status", component))
    with pytest.raises(Failed if component == "Primary" else type(deadlock)), client.transaction():
        pass


@real
def test_a_mongodb_client_reports_a_failure_only_if_the_transaction_cannot_have_committed() -> None:
    async def scenario(cluster: ProcessCluster) -> None:
        async with AsyncExitStack() as stack:
            await (client := client_of(cluster)).open()
            stack.push_async_callback(client.close)
            await client.create("", {"a": 10, "b": 10})
            assert await client.txn([["append", "x", 1], ["r", "x", None]]) == [["append", "x", 1], ["r", "x", [1]]]
            with pytest.raises(Failed):
                async with client.transaction() as session:
                    await client.find("accounts", "a", session)
                    await client.transfer("", {"from": "a", "to": "b", "amount": 1})
                    await client.update("accounts", "a", "$set", 0, session)
            assert await client.read("") == {"a": 9, "b": 11}
            with pytest.raises(importlib.import_module("pymongo.errors").ConnectionFailure):
                async with client.transaction() as session:
                    await client.update("accounts", "a", "$set", 0, session)
                    await cluster.kill(1)

    run("mongodb", scenario, transactionLifetimeLimitSeconds=WAIT_S)


@real
def test_patroni_fails_over_when_only_the_etcd_of_its_primary_dies() -> None:
    async def scenario(cluster: ProcessCluster) -> None:
        async with registers(cluster) as perform:
            await perform("write", "x", 1)
            old = await cluster.wait_for_leader(WAIT_S)
            await cluster.companions["etcd"].kill(old)
            await cluster.wait_for_leader(WAIT_S, other_than=old)
            assert await perform("read", "x") == 1
            assert cluster.node_state(old).incarnation == 1

    run("patroni", scenario, nodes=3, ttl=10)


@real
def test_galera_restarts_from_its_most_advanced_node_and_the_other_catches_up() -> None:
    async def scenario(cluster: ProcessCluster) -> None:
        async with registers(cluster) as perform:
            await cluster.terminate(1, WAIT_S)
            await perform("write", "x", 1, node=2)
            await cluster.kill(2)
            await cluster.start(1)  # It must wait for node 2, and must not start a cluster without the write.
            await cluster.start(2)
            await cluster.wait_for_consensus(WAIT_S)
            assert [await perform("read", "x", node=node) for node in (1, 2)] == [1, 1]

    # A stalled host must not look like a partition.
    run("galera", scenario, nodes=2, wsrep_provider_options="evs.suspect_timeout=PT30S;evs.inactive_timeout=PT60S")


@pytest.mark.parametrize(
    ("positions", "roles"),
    [
        (("u:7", "u:10", "u:9"), (None, "bootstrap", None)),
        (("none:-1",) * 3, ("bootstrap", None, None)),
        (("u:7", None, "u:9"), (None, None, None)),
    ],
)
def test_galera_starts_a_cluster_only_when_every_position_is_known(positions, roles, tmp_path: Path) -> None:
    driver = module_of("galera").Galera()
    nodes = [Node(id=id, directory=tmp_path / str(id), peers=dict.fromkeys((1, 2, 3))) for id in (1, 2, 3)]
    for node, position in zip(nodes, positions, strict=True):
        node.directory.mkdir()
        driver.start(node)
        if position:
            (node.directory / "position").write_text(position)
    driver.operate(nodes[0])
    files = [node.directory.with_suffix(".role") for node in nodes]
    assert tuple(file.read_text() if file.exists() else None for file in files) == roles


@pytest.mark.parametrize(
    ("system", "version", "options", "error"),
    [
        ("postgres", None, {"isolation": "snapshot"}, "isolation=snapshot is not valid; choose from serializable"),
        ("patroni", None, {"synchronous_mode": "yes"}, "choose from strict, on, off"),
        ("patroni", "4.1.5", {"ttl": 5}, "requires at least 20 seconds"),
        ("patroni", None, {"reads": "standby"}, "a standby cannot run serializable"),
        ("galera", None, {"isolation": "linearizable"}, "choose from repeatable-read"),
        ("mongodb", None, {"w": 0}, "use majority or a number"),
        ("mongodb", None, {"journal": "maybe"}, "choose from true, false"),
    ],
)
def test_an_invalid_option_is_rejected_before_anything_starts(system, version, options, error) -> None:
    module_of(system)
    with pytest.raises(ValueError, match=error):
        registry.by_name(system, version, options)
