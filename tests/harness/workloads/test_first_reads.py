"""A running cluster that fails the first reads of a workload."""

import asyncio

import pytest
from starlette.responses import JSONResponse
from tests.harness.trial.live.in_memory import in_virtual_time

from seatrial.api import Client, Failed
from seatrial.harness.workloads.base import Endpoint, SetupFailed
from seatrial.harness.workloads.kv_register import KvWorkload


async def set_up(
    *, needs_write=False, reads=True, writes=True, is_up=True, reads_absent=True, has_schema=True, **settings
):
    """Set up `kv` on three nodes, of which only node 2 serves. Return the workload and the keys that were written."""
    values = {}

    class Store(Client):
        async def open(self):
            if not is_up:
                raise ConnectionRefusedError("refused")

        async def create_schema(self):
            if not has_schema:
                raise Failed("too few replicas for the table")

        def refuse_unless(self, condition, error):
            if self.node.node != 2:
                raise Failed("not leader")
            if not condition:
                raise Failed(error)

        async def read(self, key):
            self.refuse_unless(reads and (values or not needs_write), "no read index")
            self.refuse_unless(reads_absent or key in values, "no such key")
            return values.get(key)

        async def write(self, key, value):
            self.refuse_unless(writes, "no quorum")
            values[key] = value

    workload = KvWorkload(**settings, kind=Store)
    await workload.setup([Endpoint(id=node, serves="leader") for node in (1, 2, 3)], timeout=30)
    return workload, list(values)


@in_virtual_time
async def test_a_store_that_serves_reads_gets_no_write_and_no_warning():
    workload, written = await set_up()
    assert not workload.warnings and not written


@in_virtual_time
async def test_a_leader_that_needs_a_write_gets_one_and_is_quoted():
    workload, written = await set_up(needs_write=True)
    (warning,) = workload.warnings
    assert written == ["kv.first"] and warning.signature.anomaly == "read-needs-write"
    assert "node 2 still failed `read kv.first` with no read index" in warning.message


@pytest.mark.parametrize(("needs_write", "keys"), [(True, ["kv.first"]), (False, [])])
@in_virtual_time
async def test_an_early_write_saves_the_wait_and_claims_nothing(needs_write, keys):
    began = asyncio.get_running_loop().time()
    workload, written = await set_up(needs_write=needs_write, writes_early=True)
    assert written == keys and not workload.warnings and asyncio.get_running_loop().time() - began < 10


@pytest.mark.parametrize(
    ("store", "message"),
    [
        ({"reads": False}, "node 2 accepted a write of kv.first, but failed `read kv.first` with no read index"),
        (
            {"reads": False, "writes": False},
            "node 2 failed `read kv.first` with no read index, and a write with no quo",
        ),
        ({"reads_absent": False}, "node 2 serves the read of a key that was written, so the client may take an absent"),
        ({"has_schema": False, "needs_write": True}, "could not be prepared within 30 s; .*too few replicas"),
        ({"is_up": False}, "could not be prepared within 30 s; last error: ConnectionRefusedError"),
    ],
)
@in_virtual_time
async def test_a_store_that_serves_no_read_is_reported_with_the_answers_of_its_leader(store, message):
    with pytest.raises(SetupFailed, match=message):
        await set_up(**store)


def test_a_store_with_the_default_interface_and_no_health_route_gets_its_write_too(store, serve):
    def refuse_reads_until_a_write(node):
        is_read = store.requests[-1][1] == "GET"
        return JSONResponse({"error": "no read index"}, 503) if is_read and not store.applied else None

    async def scenario():
        async with serve(store, 1) as endpoints:
            await workload.setup(endpoints, timeout=0.05)

    store.ready_path, store.refuse, workload = "/health", refuse_reads_until_a_write, KvWorkload()
    asyncio.run(scenario())
    (warning,) = workload.warnings
    assert "still failed `read kv.first` with node 1: " in warning.message and "no read index" in warning.message
