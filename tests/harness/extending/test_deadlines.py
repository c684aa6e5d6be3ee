"""Nothing that users bring keeps a trial from its verdict, or a command from its end."""

import asyncio
import json
import signal
from contextlib import suppress
from contextvars import ContextVar
from pathlib import Path

import pytest
from tests import warm

from seatrial.env import Rng
from seatrial.harness.cluster.errors import DeadlineExceeded
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.environments.spawn import spawn_cluster
from seatrial.harness.faults import base as faults
from seatrial.harness.workloads import user_client
from seatrial.harness.workloads.base import Endpoint, Request
from seatrial.harness.workloads.user_client import Client, Session
from seatrial.history import OpType
from seatrial.inputs import plugins
from seatrial.lifetimes import cancellation
from seatrial.pytest_plugin.sync_bridge import TestLoop

STUBBORN = Path(__file__).with_name("stubborn.py")


@pytest.fixture
def impatient(monkeypatch):
    monkeypatch.setattr(cancellation, "PATIENCE_S", 0.01)
    monkeypatch.setattr(user_client, "CLOSE_S", 0.01)


async def connected(kind, timeout=60):
    """The timeout is for the operation alone: a busy machine takes its time to connect."""
    timed = type(kind.__name__, (kind,), {"timeout": 60})
    session = Session(timed, [Endpoint(id=1)], Rng(1))
    await session.prepare(lambda client: None)
    timed.timeout = timeout
    return session


def performed(kind, request, timeout=60):
    async def scenario():
        session = await connected(kind, timeout)
        try:
            return await session.perform(request)
        finally:
            await session.close()

    return cancellation.run(scenario())


def littered(directory, command, *words):
    words = [*warm.SEATRIAL, command, "--system", f"{STUBBORN}:Littering", "--nodes", "1", *words]
    return warm.run(words, cwd=directory, timeout=100)


@pytest.mark.slow
@pytest.mark.full
def test_tasks_and_threads_that_never_end_do_not_keep_a_run_from_its_verdict(tmp_path):
    words = ("--workload", "kv", "--client", f"{STUBBORN}:InMemory", "--duration", "1s", "--out", "run", "--json")
    done = littered(tmp_path, "run", "--faults", "none", *words)
    assert (done.returncode, json.loads(done.stdout)["validity"]) == (0, "VALID"), done.stderr
    assert "reconnecting" in done.stderr
    assert f"deaf() running at {STUBBORN}" in (tmp_path / "run/log.txt").read_text()


@pytest.mark.slow
@pytest.mark.full
def test_nor_up_from_the_status_of_its_command(tmp_path):
    done = littered(tmp_path, "up", "--control", "127.0.0.1:0", "--", "sh", "-c", "exit 7")
    assert done.returncode == 7, done.stderr


def test_a_loop_ends_what_lost_a_cancellation_and_leaves_what_ignores_all(impatient, caplog):
    async def reconnecting():
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(1000)
        await asyncio.sleep(1000)

    async def begin():
        return asyncio.create_task(reconnecting()), asyncio.create_task(plugins.find(f"{STUBBORN}:deaf")())

    loop = TestLoop()
    once, always = loop.run(begin())
    loop.close()
    assert (once.cancelled(), always.done()) == (True, False)
    assert caplog.text.count("abandoned a task") == 1


def test_what_was_interrupted_twice_still_has_time_to_undo(impatient):
    undone = []

    async def trial():
        for _ in range(2):
            asyncio.get_running_loop().call_soon(signal.raise_signal, signal.SIGINT)
        try:
            await asyncio.sleep(1000)
        finally:
            with suppress(asyncio.CancelledError):  # the second
                await asyncio.sleep(0.01)
            await asyncio.sleep(0.1)  # longer than any other task is given
            undone.append(True)

    with pytest.raises(KeyboardInterrupt):
        cancellation.run(trial())
    assert undone


@pytest.mark.parametrize("client", ["Deaf", "Blocked"])
def test_a_write_that_does_not_answer_in_time_may_have_happened(client, impatient):
    ended = performed(plugins.find(f"{STUBBORN}:{client}"), Request("write", "x", 1), timeout=0.05)
    assert (ended.type, ended.error) == (OpType.INFO, "no answer within 0.05 s")


def test_what_a_library_cancels_by_itself_is_an_error_of_that_operation():
    class Dropping(Client):
        async def write(self, key, value):
            answer = asyncio.Future()
            answer.cancel()
            await answer

    ended = performed(Dropping, Request("write", "x", 1))
    assert (ended.type, ended.error) == (OpType.INFO, "RuntimeError: the awaited task or future was cancelled")


def test_the_methods_of_a_client_share_their_context_variables():
    connection = ContextVar("connection")

    class Implicit(Client):
        async def open(self):
            connection.set(5)

        async def read(self, key):
            return connection.get()

    assert performed(Implicit, Request("read", "x")).value == 5


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(("driver", "method"), [("NeverReady", "ready"), ("NeverFormed", "form")])
def test_a_method_of_a_driver_that_never_returns_is_named(driver, method, tmp_path, impatient):
    async def scenario():
        spec = ClusterSpec(system=f"{STUBBORN}:{driver}", nodes=1, directory=tmp_path, links=False, start_timeout=0.4)
        async with spawn_cluster(spec):
            pytest.fail("it cannot have started")

    with pytest.raises(DeadlineExceeded, match=f"`{method}` has not returned for 2 s"):
        cancellation.run(scenario())


@pytest.mark.parametrize(("step", "limit"), [("begun", "BEGIN_TIMEOUT_S"), ("undone", "UNDO_TIMEOUT_S")])
@pytest.mark.slow
def test_a_fault_that_does_not_go_on_is_named(step, limit, tmp_path, impatient, monkeypatch):
    monkeypatch.setattr(faults, limit, 0.01)
    fault = plugins.find(f"{STUBBORN}:Never{step.title()}")()

    async def scenario():
        spec = ClusterSpec(system=f"{STUBBORN}:Idle", nodes=1, directory=tmp_path, links=False)
        async with spawn_cluster(spec) as cluster, faults.injected(fault, cluster, [1], Rng(1)):
            pass

    with pytest.raises(TimeoutError, match=f"the fault never-{step} was not {step} within"):
        cancellation.run(scenario())


class Stubborn(Client):
    """Its library takes a cancellation for an error, and goes on."""

    async def read(self, key: str) -> int:
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(60)
        return 1


def test_a_client_that_ignores_its_cancellation_is_stopped_all_the_same() -> None:
    """A run of Redis never ended: the library had tried again, and the task that was to end went on for ever."""

    async def scenario() -> None:
        session = await connected(Stubborn, timeout=0.05)
        late = await session.perform(Request("read", "x"))
        assert (late.type, late.error) == (OpType.FAIL, "no answer within 0.05 s")
        session = await connected(Stubborn)
        reading = asyncio.ensure_future(session.perform(Request("read", "x")))
        await asyncio.sleep(0.02)
        reading.cancel()
        with pytest.raises(asyncio.CancelledError):
            await reading

    asyncio.run(scenario())
