"""A system is leader-only if its followers keep refusing reads."""

import asyncio

import pytest

from seatrial.harness.workloads.base import Completion, Endpoint
from seatrial.harness.workloads.leader_only import REFUSING_S, is_leader_only
from seatrial.history import OpType
from seatrial.sim import simulate


@pytest.mark.parametrize(("refusing_s", "expected"), [(0, False), (REFUSING_S - 0.1, False), (REFUSING_S + 0.2, True)])
def test_a_few_reads_tell_a_follower_that_refuses_from_one_that_is_late(refusing_s, expected):
    async def main():
        now = asyncio.get_running_loop().time
        began, reads = now(), []
        nodes = [Endpoint(id=node, serves=None) for node in (1, 2)]

        class Client:
            async def perform(self, read):
                reads.append(read)
                is_served = read.node == 1 or now() - began >= refusing_s
                return Completion(type=OpType.OK) if is_served else Completion(type=OpType.FAIL, is_refusal=True)

            async def close(self):
                pass

        assert await is_leader_only(nodes, Client, "key") == expected
        assert 0 < len(reads) <= 12 and now() - began <= REFUSING_S + 0.11

    simulate(lambda _: main(), seed=1)
