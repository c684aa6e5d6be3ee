"""A client class of the register workloads leaves a node that keeps refusing writes, and stays after other failures."""

import asyncio
import itertools

import pytest

from seatrial.api import Client, Failed, Node, Request, Rng
from seatrial.harness.workloads.kv_register import REFUSED_WRITES_MAX
from seatrial.harness.workloads.registry import by_names
from seatrial.history import OpType

NODES = [Node(id=node) for node in (1, 2, 3)]
READ, WRITE, CAS = Request("read", "k"), Request("write", "k", 1), Request("cas", "k", (1, 2))


def completions(kind, requests, seed, name="kv"):
    async def perform_all():
        (workload,) = by_names(name, clients={name: kind})
        client = workload.client(NODES, 0, Rng(seed))
        return [await client.perform(request) for request in requests]

    return asyncio.run(perform_all())


class Primary(Client):
    """Every node serves reads, and only node 2 accepts writes."""

    async def read(self, key):
        return 1

    async def write(self, key, value):
        if self.node.id != 2:
            raise Failed("not the leader")

    async def cas(self, key, old, new):
        raise Failed("mismatch")


@pytest.mark.parametrize("seed", range(6))
def test_a_client_reaches_the_only_node_that_accepts_writes_and_stays(seed):
    last = completions(Primary, [WRITE, READ] * 20 * REFUSED_WRITES_MAX, seed)[-4 * REFUSED_WRITES_MAX :]
    assert {(completion.type, completion.node) for completion in last} == {(OpType.OK, 2)}


def test_a_client_stays_after_mismatches():
    assert len({completion.node for completion in completions(Primary, [CAS] * 4 * REFUSED_WRITES_MAX, 1)}) == 1


def test_a_client_stays_after_refusals_by_a_node_that_a_request_names():
    named = [Request("write", "k", 1, node=3)] * REFUSED_WRITES_MAX
    before, *_, after = completions(Primary, [READ, *named, READ], 1)
    assert before.node == after.node


@pytest.mark.parametrize(("in_a_row", "stays"), [(REFUSED_WRITES_MAX - 1, True), (REFUSED_WRITES_MAX, False)])
def test_an_accepted_write_restarts_the_count(in_a_row, stays):
    conflicts = itertools.cycle([*[True] * in_a_row, False])

    class Contended(Primary):
        async def write(self, key, value):
            if next(conflicts):
                raise Failed("conflict")

    nodes = {completion.node for completion in completions(Contended, [WRITE] * 4 * REFUSED_WRITES_MAX, 1)}
    assert (len(nodes) == 1) is stays


def test_a_client_of_another_workload_keeps_its_object():
    class Busy(Client):
        async def txn(self, operations):
            raise Failed("busy")

    requests = [Request("txn", None, [])] * 4 * REFUSED_WRITES_MAX
    assert len({completion.node for completion in completions(Busy, requests, 1, "txn")}) == 1
