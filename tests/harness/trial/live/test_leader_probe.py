"""A write that looks for the leader reports the node that has served it."""

import asyncio

import pytest

from seatrial.api import Client, Failed
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.cluster.node import Node
from seatrial.harness.cluster.sole_writer import Attempt
from seatrial.harness.trial.live.leader_probe import probe_write
from seatrial.harness.workloads.kv_register import KvWorkload


class Store(Client):
    """Node 1 leads, node 2 redirects to it, and node 3 refuses."""

    async def read(self, key):
        return None

    async def write(self, key, value):
        if self.node.id == 3:
            raise Failed("not the leader")
        self.served_by = 1


def probe(node, kind=Store):
    return asyncio.run(probe_write(KvWorkload(kind=kind), [Node(id=number) for number in (1, 2, 3)], node))


def test_a_redirected_write_counts_for_the_node_that_served_it():
    assert [probe(node) for node in (1, 2, 3)] == [Attempt(1), Attempt(1), Attempt(None, "not the leader")]


def test_a_client_that_chooses_its_node_cannot_find_the_leader():
    with pytest.raises(ClusterError, match="cannot address node 1"):
        probe(1, Store.configured(any_node=True))
