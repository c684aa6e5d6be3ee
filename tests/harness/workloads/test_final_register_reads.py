"""The final reads of registers."""

from collections import Counter

import pytest

from seatrial.env import Rng
from seatrial.harness.cluster.node import Node
from seatrial.harness.workloads.kv_register import LAST_KEYS, KvWorkload


@pytest.mark.parametrize(
    ("facts", "read_once"),
    [
        ({}, 0),
        ({"is_leader_only": True}, 300 - LAST_KEYS),
        ({"is_leader_only": True, "consistency": "sequential"}, 0),
    ],
)
def test_older_keys_are_read_once_only_if_the_other_nodes_could_show_nothing_new(facts, read_once):
    workload = KvWorkload(active=0, single_writes=300)
    vars(workload).update(facts)
    workload.generator(Rng(1))
    keys = {workload.registers.single_write(None).key for _ in range(300)}
    reads = workload.final([Node(id=node, http=f"http://node-{node}") for node in (1, 2, 3)])
    assert {read.key for read in reads} == keys
    assert Counter(Counter(read.key for read in reads).values()) == Counter({1: read_once, 3: 300 - read_once})
