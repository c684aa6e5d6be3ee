"""The registers are deleted only in a store whose deletion does what the checkers expect."""

import pytest

from seatrial.api import Client, Failed, Node
from seatrial.env import Rng
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.harness.workloads.lean_http import LeanHttp
from seatrial.sim import simulate

NODES = [Node(id=node) for node in (1, 2, 3)]


def requests_to(meaning, **settings):
    """Return the first requests to a store whose deletion has this meaning."""
    replicas, banned = {node.id: {} for node in NODES}, set()

    class Registers(Client):
        async def read(self, key):
            return replicas[self.node.id].get(key)

        async def write(self, key, value):
            if key in banned:
                raise Failed("gone")
            for values in replicas.values():
                values[key] = value

        async def delete(self, key):
            if meaning == "refused":
                raise Failed("not allowed")
            banned.update([key] if meaning == "forever" else [])
            for values in [replicas[self.node.id]] if meaning == "local" else replicas.values():
                doomed = {"ignored": [], "prefix": [other for other in values if other.startswith(key)]}
                for other in doomed.get(meaning, [key]):
                    values.pop(other, None)

    workload = KvWorkload(kind=Registers, open_http=LeanHttp, deletes=True, **settings)
    simulate(lambda _: workload.setup(NODES, timeout=5), seed=1)
    generator = workload.generator(Rng(1))
    return [generator.next(0) for _ in range(300)]


def test_a_deleted_key_was_written_once_and_is_not_written_again():
    requests = requests_to("exact")
    deleted = [request.key for request in requests if request.f == "delete"]
    assert deleted
    for key in deleted:
        assert [request.f for request in requests if request.key == key] == ["write", "delete"]


@pytest.mark.parametrize("meaning", ["ignored", "refused", "prefix", "local", "forever"])
def test_a_deletion_with_another_meaning_is_not_used(meaning):
    assert "delete" not in {request.f for request in requests_to(meaning)}


def test_a_store_with_stale_reads_gets_no_deletion():
    assert "delete" not in {request.f for request in requests_to("exact", consistency="eventual")}


@pytest.mark.parametrize(("checkers", "deletes"), [((), True), (("register",), False)])
def test_the_trial_of_a_search_deletes_unless_it_has_further_checkers(checkers, deletes):
    (workload,) = Prepared.of(Trial(workloads=("kv",), load_shape="bursts", checkers=checkers)).workloads
    assert workload.deletes is deletes
