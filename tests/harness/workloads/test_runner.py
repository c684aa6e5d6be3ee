"""How clients are run: retirement after `info`, stopping, broken clients, final reads, reads of many keys."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

import pytest

from seatrial.checkers.base import Checker
from seatrial.env import RealClock, Rng
from seatrial.harness.workloads.base import Completion, Endpoint, Request
from seatrial.harness.workloads.bursts import Bursts
from seatrial.harness.workloads.load import LoadShape
from seatrial.harness.workloads.recorder import Recorder
from seatrial.harness.workloads.runner import run_final, run_workload
from seatrial.history import FaultEvent, Op, OpType
from seatrial.sim import simulate

NODES = (Endpoint(id=1), Endpoint(id=2))


class ScriptedClient:
    """Answers as the script says; keeps what it was asked."""

    def __init__(self, answer: Callable[[Request], Completion]) -> None:
        self.answer = answer
        self.asked: list[Request] = []
        self.reconnects = 0
        self.closed = False

    async def perform(self, request: Request) -> Completion:
        self.asked.append(request)
        await asyncio.sleep(0)
        return self.answer(request)

    async def reconnect(self) -> None:
        self.reconnects += 1

    async def close(self) -> None:
        self.closed = True


class ScriptedWorkload:
    """Clients that write 1, 2, 3, … to one key; each number up to `limit`, then nothing."""

    name = "scripted"

    def __init__(
        self, answer: Callable[[Request], Completion], *, clients: int = 2, rate: float = 0.0, limit: int = 20
    ) -> None:
        self.clients = clients
        self.rate = rate
        self.limit = limit
        self.answer = answer
        self.made: list[ScriptedClient] = []
        self.told: list[Completion] = []
        self.exhausted = asyncio.Event()
        self.finals: Sequence[Request] = ()
        self._value = 0

    async def setup(self, endpoints: Sequence[Endpoint], *, timeout: float) -> None: ...

    def generator(self, rng: Rng) -> ScriptedWorkload:
        return self

    def next(self, client: int) -> Request | None:
        if self._value == self.limit:
            self.exhausted.set()
            return None
        self._value += 1
        return Request(f="write", key="x", value=self._value)

    def completed(self, request: Request, completion: Completion) -> None:
        self.told.append(completion)

    def client(self, endpoints: Sequence[Endpoint], number: int, rng: Rng) -> ScriptedClient:
        self.made.append(ScriptedClient(self.answer))
        return self.made[-1]

    def final(self, endpoints: Sequence[Endpoint]) -> Sequence[Request]:
        return self.finals

    def checkers(self) -> Sequence[Checker]:
        return ()


def ok(request: Request) -> Completion:
    return Completion(type=OpType.OK, value=request.value)


async def until_exhausted(workload: ScriptedWorkload, record: Recorder) -> None:
    stop = asyncio.Event()
    running = asyncio.ensure_future(run_workload(workload, NODES, record=record, rng=Rng(1), stop=stop))
    async with asyncio.timeout(10):
        await workload.exhausted.wait()
    stop.set()
    await running


def test_every_operation_is_recorded_from_invocation_to_completion() -> None:
    async def scenario() -> None:
        workload, record = ScriptedWorkload(ok), Recorder(RealClock())
        await until_exhausted(workload, record)
        pairs = list(record.history.pairs())
        assert sorted(invoked.value for invoked, _ in pairs) == list(range(1, 21))
        assert all(completed is not None and completed.type is OpType.OK for _, completed in pairs)
        assert len(workload.told) == 20
        assert all(client.closed for client in workload.made)

    asyncio.run(scenario())


def test_a_client_number_is_never_used_again_after_info() -> None:
    async def scenario() -> None:
        workload = ScriptedWorkload(lambda request: Completion(type=OpType.INFO, error="lost"), limit=6)
        record = Recorder(RealClock())
        await until_exhausted(workload, record)
        invocations = [op.client for op in record.history if op.type is OpType.INVOKE]
        assert len(set(invocations)) == len(invocations) == 6
        assert sum(client.reconnects for client in workload.made) == 6

    asyncio.run(scenario())


def test_a_client_keeps_its_number_after_fail() -> None:
    async def scenario() -> None:
        workload = ScriptedWorkload(lambda request: Completion(type=OpType.FAIL, error="refused"), clients=1, limit=4)
        record = Recorder(RealClock())
        await until_exhausted(workload, record)
        assert {op.client for op in record.history} == {0}
        assert workload.made[0].reconnects == 0

    asyncio.run(scenario())


def test_workloads_that_run_at_once_share_a_history_and_no_client_number() -> None:
    async def scenario() -> None:
        record = Recorder(RealClock())
        first, second = ScriptedWorkload(ok), ScriptedWorkload(ok)
        await asyncio.gather(until_exhausted(first, record), until_exhausted(second, record))
        assert len({op.client for op in record.history}) == 4
        assert len(record.history) == 80

    asyncio.run(scenario())


def test_a_client_that_raises_ends_the_workload_and_leaves_its_operation_as_info() -> None:
    def broken(request: Request) -> Completion:
        raise ZeroDivisionError("a defect of the client")

    async def scenario() -> Recorder:
        record = Recorder(RealClock())
        with pytest.raises(ZeroDivisionError):
            await run_workload(ScriptedWorkload(broken), NODES, record=record, rng=Rng(1), stop=asyncio.Event())
        return record

    record = asyncio.run(scenario())
    completed = [op for op in record.history if op.type is not OpType.INVOKE]
    assert completed
    assert {op.type for op in completed} == {OpType.INFO}


def test_an_operation_in_flight_when_the_run_is_cancelled_is_info() -> None:
    class Hanging(ScriptedClient):
        async def perform(self, request: Request) -> Completion:
            await asyncio.Event().wait()
            raise AssertionError("never reached")

    class HangingWorkload(ScriptedWorkload):
        def client(self, endpoints: Sequence[Endpoint], number: int, rng: Rng) -> ScriptedClient:
            return Hanging(ok)

    async def scenario() -> Recorder:
        record = Recorder(RealClock())
        workload = HangingWorkload(ok, clients=1)
        running = asyncio.ensure_future(run_workload(workload, NODES, record=record, rng=Rng(1), stop=asyncio.Event()))
        async with asyncio.timeout(5):
            while not len(record.history):
                await asyncio.sleep(0)
        running.cancel()
        with pytest.raises(asyncio.CancelledError):
            await running
        return record

    record = asyncio.run(scenario())
    assert [op.type for op in record.history] == [OpType.INVOKE, OpType.INFO]


def test_the_rate_bounds_all_clients_together() -> None:
    async def scenario() -> float:
        workload = ScriptedWorkload(ok, clients=4, rate=400.0, limit=40)
        record = Recorder(RealClock())
        await until_exhausted(workload, record)
        return record.history[-1].time_ns / 1e9

    # 40 operations at 400 a second need 0.1 s less one interval; a slow machine may take longer, never shorter.
    assert asyncio.run(scenario()) >= 0.085


def test_final_reads_are_retried_until_they_are_answered() -> None:
    attempts: dict[int | None, int] = {}

    def third_time(request: Request) -> Completion:
        attempts[request.node] = attempts.get(request.node, 0) + 1
        if attempts[request.node] < 3:
            return Completion(type=OpType.FAIL, error="no leader")
        return Completion(type=OpType.OK, value=7)

    async def scenario() -> None:
        workload, record = ScriptedWorkload(third_time), Recorder(RealClock())
        workload.finals = [Request(f="read", key="x", node=node) for node in (1, 2)]
        outcome = await run_final(workload, NODES, record=record, rng=Rng(1), timeout=5.0)
        assert (outcome.complete, outcome.missing) == (2, ())
        assert attempts == {1: 3, 2: 3}
        assert {op.node for op in record.history if op.type is OpType.OK} == {1, 2}

    asyncio.run(scenario())


def test_final_reads_that_are_never_answered_are_named_with_their_last_error() -> None:
    def answer(request: Request) -> Completion:
        return ok(request) if request.node == 1 else Completion(type=OpType.FAIL, error="node 2 is deaf")

    async def scenario() -> None:
        workload, record = ScriptedWorkload(answer), Recorder(RealClock())
        workload.finals = [Request(f="read", key="x", node=node) for node in (1, 2)]
        outcome = await run_final(workload, NODES, record=record, rng=Rng(1), timeout=0.1)
        assert outcome.complete == 1
        assert [(request.node, error) for request, error in outcome.missing] == [(2, "node 2 is deaf")]

    asyncio.run(scenario())


def test_final_reads_may_take_long_while_one_after_the_other_is_answered() -> None:
    class SlowClient(ScriptedClient):
        async def perform(self, request: Request) -> Completion:
            await asyncio.sleep(1)
            return await super().perform(request)

    async def scenario() -> None:
        workload, record = ScriptedWorkload(ok), Recorder(RealClock())
        workload.client = lambda *_: SlowClient(ok)  # type: ignore[method-assign]
        workload.finals = [Request(f="read", key=str(key), node=1) for key in range(40)]
        outcome = await run_final(workload, NODES, record=record, rng=Rng(1), timeout=3)
        assert (outcome.complete, outcome.missing) == (40, ())

    simulate(lambda network: scenario(), seed=1)


def test_a_read_of_many_keys_is_one_operation_a_key_over_the_same_interval() -> None:
    async def scenario() -> list[Op]:
        workload = ScriptedWorkload(lambda request: Completion(type=OpType.OK, value={"a": 1, "b": None}, node=2))
        record = Recorder(RealClock())
        workload.finals = [Request(f="read", keys=("a", "b"), node=2)]
        await run_final(workload, NODES, record=record, rng=Rng(1), timeout=5.0)
        assert len(workload.made[0].asked) == 1
        return list(record.history)

    history = asyncio.run(scenario())
    completed = {op.key: op for op in history if op.type is OpType.OK}
    assert {key: op.value for key, op in completed.items()} == {"a": 1, "b": None}
    assert {op.node for op in completed.values()} == {2}
    assert [op.type for op in history] == [OpType.INVOKE, OpType.INVOKE, OpType.OK, OpType.OK]
    assert len({op.client for op in history}) == 2


@pytest.mark.full
@pytest.mark.parametrize("is_eased", [False, True])
def test_an_overloaded_system_recovers_only_if_the_load_is_eased(is_eased):
    class Backlogged(ScriptedClient):
        """All clients share a server that takes 0.1 s for each request, even if its client has given up."""

        busy_until = 7.0

        async def perform(self, request):
            now = asyncio.get_running_loop().time() - began[0]
            Backlogged.busy_until = max(Backlogged.busy_until, now) + 0.1
            wait_s = Backlogged.busy_until - now
            await asyncio.sleep(min(wait_s, 1.5))
            return ok(request) if wait_s < 1.5 else Completion(type=OpType.INFO, error="timeout")

    began = []

    async def scenario(world):
        began.append(asyncio.get_running_loop().time())
        workload, shape, stop = ScriptedWorkload(ok, clients=24, limit=10_000), LoadShape(), asyncio.Event()
        workload.client = lambda *_: Backlogged(ok)
        shape.is_eased = is_eased
        asyncio.get_running_loop().call_later(25, stop.set)
        await run_workload(workload, NODES, record=Recorder(RealClock()), rng=Rng(1), stop=stop, shape=shape)
        return any(completion.type is OpType.OK for completion in workload.told)

    assert simulate(scenario, seed=1).value is is_eased


@pytest.mark.parametrize("is_eased", [False, True])
def test_silent_clients_send_at_once_when_the_harness_waits_for_a_recovery(is_eased):
    """They used to sleep for 20 s more, so a shorter wait ended without a single request."""

    async def scenario(world):
        workload, shape, stop = ScriptedWorkload(ok, clients=2, limit=10), Bursts(Rng(1), 1.0), asyncio.Event()
        if is_eased:
            asyncio.get_running_loop().call_later(3, shape.ease)
        asyncio.get_running_loop().call_later(4, stop.set)
        await run_workload(workload, NODES, record=Recorder(RealClock()), rng=Rng(1), stop=stop, shape=shape)
        return bool(workload.told)

    assert simulate(scenario, seed=1).value is is_eased


@pytest.mark.parametrize("is_running", [False, True])
def test_a_client_backs_off_only_while_no_node_runs_and_sends_again_at_the_heal(is_running):
    async def scenario(world):
        loop, stop, shape, times = asyncio.get_running_loop(), asyncio.Event(), LoadShape(), []
        began = loop.time()

        def refuse(request):
            times.append(loop.time() - began)
            return Completion(type=OpType.FAIL, error="refused")

        shape.is_any_node_running = lambda: is_running
        loop.call_later(20, shape.on_fault, FaultEvent(time_ns=0, type="heal", id=0, fault="kill", description=""))
        loop.call_later(21, stop.set)
        workload = ScriptedWorkload(refuse, clients=1, limit=1000)
        await run_workload(workload, NODES, record=Recorder(RealClock()), rng=Rng(1), stop=stop, shape=shape)
        return times

    times = simulate(scenario, seed=1).value
    assert (sum(10 < time < 20 for time in times) > 10) is is_running
    assert any(20 <= time < 20.2 for time in times)


def test_silent_clients_send_one_burst_on_demand():
    async def scenario(world):
        workload, shape, stop = ScriptedWorkload(ok, rate=1, limit=100), Bursts(Rng(1), 1.0), asyncio.Event()
        asyncio.get_running_loop().call_later(3, shape.send_burst)
        asyncio.get_running_loop().call_later(3.1, stop.set)
        await run_workload(workload, NODES, record=Recorder(RealClock()), rng=Rng(1), stop=stop, shape=shape)
        return len(workload.told)

    assert 8 <= simulate(scenario, seed=1).value <= 16


@pytest.mark.parametrize("is_loaded", [False, True])
def test_bursts_become_steady_during_a_fault_that_acts_on_requests(is_loaded):
    def seconds_with_requests(seed):
        async def scenario(world):
            loop, stop, seconds = asyncio.get_running_loop(), asyncio.Event(), set()
            began = loop.time()

            def answer(request):
                seconds.add(int(loop.time() - began))
                return ok(request)

            shape = Bursts(Rng(seed), 0.5, loaded={7} if is_loaded else ())
            for at_s, kind in ((1, "inject"), (4, "heal")):
                event = FaultEvent(time_ns=0, type=kind, id=7, fault="slow-disk", description="")
                loop.call_later(at_s, shape.on_fault, event)
            loop.call_later(8, stop.set)
            shape.begin_episode(is_triggered=True)
            workload = ScriptedWorkload(answer, rate=20, limit=1000)
            await run_workload(workload, NODES, record=Recorder(RealClock()), rng=Rng(1), stop=stop, shape=shape)
            return seconds

        return simulate(scenario, seed=seed).value

    every = [seconds_with_requests(seed) for seed in range(5)]
    assert [{2, 3} <= seconds for seconds in every] == 5 * [is_loaded]
    assert any(6 not in seconds for seconds in every)


@pytest.mark.parametrize(("stops_at_once", "ended_s"), [(True, 0.25), (False, 1.0)])
def test_the_end_of_the_load_need_not_wait_for_the_turn_of_a_client(stops_at_once, ended_s):
    async def main():
        loop, stop, shape = asyncio.get_running_loop(), asyncio.Event(), LoadShape()
        shape.stops_at_once = stops_at_once
        workload = ScriptedWorkload(lambda _: Completion(type=OpType.OK), rate=2)
        began = loop.time()
        loop.call_later(0.25, stop.set)
        await run_workload(workload, NODES, record=Recorder(RealClock()), rng=Rng(1), stop=stop, shape=shape)
        assert loop.time() - began == pytest.approx(ended_s, abs=0.01)
        assert [len(client.asked) for client in workload.made] == [1, 0]
        assert all(client.closed for client in workload.made)

    simulate(lambda _: main(), seed=1)
