"""The live checks that read, against a store in memory and in virtual time."""

from tests.harness.trial.live.in_memory import Bench, in_virtual_time

from seatrial.harness.trial.live.reads import _narrowed
from seatrial.harness.workloads.base import Request
from seatrial.history import OpType


@in_virtual_time
async def test_a_weak_store_is_neither_read_back_nor_overwritten():
    async with Bench(consistency="eventual") as bench:
        await bench.stop()
        bench.write("kv.last")
        bench.write("kv.doubtful", OpType.INFO, is_interrupted=True)
        bench.heal()
        await bench.live.check()
        assert not {"kv.last", "kv.doubtful"} & {key for _, _, key in bench.requests}


@in_virtual_time
async def test_the_latest_twenty_keys_are_read_back():
    async with Bench() as bench:
        await bench.stop()
        keys = [f"kv.w{number}" for number in range(30)]
        for key in keys:
            bench.write(key, is_interrupted=True)
        bench.heal()
        await bench.live.check()
        assert [key for key in keys if bench.nodes_of("read", key)] == keys[-20:]


def test_a_read_of_many_keys_is_narrowed_to_those_written_last():
    read = Request("read", keys=("a", "b"))
    assert (_narrowed(read, ["b", "c"]).keys, _narrowed(read, ["c"]).keys) == (("b",), ("a", "b"))
