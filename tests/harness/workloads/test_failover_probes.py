"""The requests that show what a failover has broken."""

import asyncio
from collections import Counter

import pytest

from seatrial.env import Rng
from seatrial.harness.workloads.base import Completion
from seatrial.harness.workloads.generators import RegisterGenerator
from seatrial.harness.workloads.list_append import Txn
from seatrial.harness.workloads.load import LoadShape
from seatrial.harness.workloads.touring_reads import TouringReads
from seatrial.harness.workloads.user_workload import UserWorkload
from seatrial.history import FaultEvent, OpType


@pytest.mark.parametrize("limit", [0, 20])
def test_a_limited_number_of_keys_is_written_once(limit):
    generator = RegisterGenerator(Rng(1), prefix="kv.", per_key=10_000, single_writes=limit)
    uses = Counter(generator.next(0).key for _ in range(2000))
    assert list(uses.values()).count(1) == limit
    assert uses.keys() == set(generator.keys)


def test_one_client_reads_the_last_commit_from_each_node():
    generator = TouringReads(UserWorkload(Txn()).generator(Rng(1)), reader=9, nodes=(1, 2, 3))
    generator.completed(generator.next(0), Completion(type=OpType.FAIL))
    assert generator.next(9) is None
    for _ in range(20):
        request = generator.next(0)
        generator.completed(request, Completion(type=OpType.OK))
        if any(f == "append" for f, _, _ in request.value):
            committed = request
    for node in (1, 2, 3, 1):
        read = generator.next(9)
        assert (read.node, read.value) == (node, [["r", key, None] for _, key, _ in committed.value])
        generator.completed(read, Completion(type=OpType.OK))


def test_the_clients_rest_until_the_crash():
    async def scenario():
        shape = LoadShape(loaded={0})
        shape.rest_until_fault()
        now = asyncio.get_running_loop().time()
        assert shape.is_quiet(now) and not shape.is_quiet(now + 100)
        shape.on_fault(FaultEvent(id=0, time_ns=0, type="inject", fault="kill", description="", targets=(1,)))
        assert not shape.is_quiet(now)

    asyncio.run(scenario())
