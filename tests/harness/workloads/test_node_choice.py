"""A node that rejects writes still gets reads, so that its stale values are found."""

import asyncio

import pytest

from seatrial.api import Client, Failed, Node
from seatrial.checkers.base import Evidence, Validity, merge, run_checkers
from seatrial.env import RealClock, Rng
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.harness.workloads.recorder import Recorder
from seatrial.harness.workloads.runner import run_workload
from seatrial.sim import simulate

NODES = [Node(id=node) for node in (1, 2, 3)]


def validity_with_a_cut_off_node(seed, *, serves_stale_reads, **settings):
    """Node 3 is cut off after 1 s. Its lease ends 2 s later, and then it may wrongly read its own copy."""

    async def scenario():
        current, copy, now = {}, {}, asyncio.get_running_loop().time
        began = now()

        class Registers(Client):
            async def read(self, key):
                if self.node.id != 3 or now() - began < 3:
                    return current.get(key)
                if serves_stale_reads:
                    return copy.get(key)
                raise Failed("no lease", reconnect=True)

            async def write(self, key, value):
                if now() - began < 1:
                    copy[key] = value
                elif self.node.id == 3:
                    raise Failed("no majority", reconnect=True)
                current[key] = value

        workload = KvWorkload(kind=Registers, rate=100.0, **settings)
        record, stop = Recorder(RealClock()), asyncio.Event()
        asyncio.get_running_loop().call_later(4, stop.set)
        await run_workload(workload, NODES, record=record, rng=Rng(seed), stop=stop)
        return merge(run_checkers(workload.checkers(), Evidence(history=record.history)))

    return simulate(lambda network: scenario(), seed=seed).value


@pytest.mark.parametrize("seed", range(3))
def test_stale_reads_are_found_on_a_node_that_the_other_clients_have_left(seed):
    assert validity_with_a_cut_off_node(seed, serves_stale_reads=True) is Validity.INVALID
    assert validity_with_a_cut_off_node(seed, serves_stale_reads=True, tours=False) is Validity.VALID
    assert validity_with_a_cut_off_node(seed, serves_stale_reads=False) is Validity.VALID
