import pytest
from tests.harness.trial.live.in_memory import TIMEOUT, Bench, in_virtual_time, now

from seatrial.env import Rng
from seatrial.harness.faults.rounds import Round, Rounds, Sent
from seatrial.harness.trial.live.audit import Audit


async def quiet_clients(bench):
    bench.driver = type(bench.driver)(**vars(bench.driver), group="g", tells_leader=False)
    bench.workload.is_leader_only = True
    clients = bench.live.clients_for(Rounds(rounds=(Round(),)))
    await clients.silence()
    bench.requests.clear()
    return clients


def sent_by(bench):
    return [request[0] for request in bench.requests]


@pytest.mark.parametrize(
    ("needed", "requests", "has_converged"),
    [
        (None, [], True),
        ("read", ["read"], True),
        ("write", ["read", "write"], True),
        ("more", ["read", "write"], False),
    ],
)
@in_virtual_time
async def test_a_replica_that_lags_gets_a_read_and_then_a_single_write(needed, requests, has_converged):
    async with Bench() as bench:
        clients = await quiet_clients(bench)
        bench.state = lambda node: (1, "old") if node == 3 and needed not in (None, *sent_by(bench)) else (2, "new")
        assert await clients.settle() is has_converged
        assert sent_by(bench) == requests


@in_virtual_time
async def test_digests_that_differ_at_one_index_get_no_request():
    async with Bench() as bench:
        clients = await quiet_clients(bench)
        bench.state = lambda node: (2, f"of {node}")
        assert not await clients.settle()
        assert not bench.requests


@in_virtual_time
async def test_the_single_write_is_repeated_until_a_slow_cluster_accepts_it():
    async with Bench() as bench:
        clients = await quiet_clients(bench)
        ready_at, keys = now() + TIMEOUT, len(bench.values)
        bench.accepts = lambda node, key: now() > ready_at
        bench.state = lambda node: (1, "old") if node == 3 and len(bench.values) == keys else (2, "new")
        assert await clients.settle()
        assert len(bench.values) == keys + 1


@pytest.mark.parametrize("writers", [1, 3])
@in_virtual_time
async def test_a_node_gets_exactly_its_writes_and_each_has_its_own_key(writers):
    async with Bench() as bench:
        clients = await quiet_clients(bench)
        served, stranded = Sent(node=2), Sent(node=1)
        await clients.write(served, 12, writers)
        await clients.strand(stranded, 9)
        await clients.close()
        assert [node for _, node, _ in bench.requests] == [2] * 12 + [1] * 9
        assert len({key for _, _, key in bench.requests}) == 21
        assert (served.count, served.acknowledged, stranded.count) == (12, 12, 9)
        assert (served.first_key, served.last_key) == (bench.requests[0][2], bench.requests[11][2])


@in_virtual_time
async def test_several_writers_keep_the_gap_between_all_their_writes():
    async with Bench() as bench:
        clients, times = await quiet_clients(bench), []
        bench.accepts = lambda node, key: times.append(now()) is None
        await clients.write(Sent(node=2), 4, 3, gap_s=1)
        assert [round(time - times[0]) for time in times] == [0, 1, 2, 3]


@in_virtual_time
async def test_successive_leaders_need_not_all_accept_writes_afterwards():
    async with Bench() as bench:
        clients = await quiet_clients(bench)
        for leader in (1, 2, 3) * 3:
            bench.accepts = lambda node, key, leader=leader: node == leader
            await clients.write(Sent(node=leader), 2, 1)
        audit = Audit(bench.workload, bench.live.run.endpoints, Rng(1), TIMEOUT, lambda: "wait")
        await audit.check_spare_keys()
        assert audit.refusals == []


@in_virtual_time
async def test_the_writes_end_at_the_first_that_is_refused():
    async with Bench() as bench:
        clients = await quiet_clients(bench)
        bench.accepts = lambda node, key: len(bench.requests) < 3
        await clients.write(sent := Sent(node=2), 12, 1)
        assert (sent.count, sent.acknowledged) == (3, 2)
