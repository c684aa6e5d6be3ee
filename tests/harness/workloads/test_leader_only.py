"""The final reads of a system in which only the leader serves."""

from collections import Counter

import pytest

from seatrial.env import Rng
from seatrial.harness.cluster.node import Node
from seatrial.harness.workloads.kv_register import FOLLOWER_KEYS, KvWorkload


@pytest.mark.parametrize(("is_leader_only", "read_once"), [(False, 0), (True, 200 - FOLLOWER_KEYS)])
def test_every_key_is_read_but_followers_that_refuse_are_asked_for_only_some(is_leader_only, read_once):
    workload = KvWorkload(active=0, single_writes=200)
    workload.is_leader_only = is_leader_only
    workload.generator(Rng(1))
    keys = {workload.registers.single_write(None).key for _ in range(200)}
    reads = workload.final([Node(id=node, http=f"http://node-{node}") for node in (1, 2, 3)])
    assert {read.key for read in reads} == keys
    assert Counter(Counter(read.key for read in reads).values()) == Counter({1: read_once, 3: 200 - read_once})
