"""Clients that do not depend on the nodes are noticed. The planted bugs cover traffic that bypasses the proxies."""

import pytest
from tests.harness.trial.live.in_memory import KILL, Bench, in_virtual_time

from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.trial.live.probes import PAUSE_S, Probes
from seatrial.history import OpType


class Pausable(Bench):
    """A store without proxies. If `serves_when_paused`, its clients do not really depend on its nodes."""

    proxies = None

    def __init__(self, *, serves_when_paused):
        super().__init__(rate=100)
        self.driver.companions = self.driver.named_nodes = {}
        self.driver.survives_on_all_nodes = ()
        self.paused, self.pauses = set(), 0
        self.accepts = lambda node, key: serves_when_paused or node not in self.paused

    async def pause(self, node):
        self.paused.add(node)
        self.pauses += 1

    async def resume(self, node):
        self.paused.remove(node)

    async def probed(self, *faults):
        return await Probes(self, FaultPlan(faults)).finish(self.collected.recovery, self.recorder)


@pytest.mark.parametrize(("serves_when_paused", "unserved"), [(True, "kv"), (False, "")])
@in_virtual_time
async def test_writes_that_never_failed_must_stop_while_all_nodes_are_paused(serves_when_paused, unserved):
    async with Pausable(serves_when_paused=serves_when_paused) as bench:
        claims = await bench.probed(KILL)
        (pause,) = claims.pauses
        assert (claims.unserved, pause.nodes) == (unserved, (1, 2, 3))
        assert pause.end_ns - pause.time_ns == pytest.approx(PAUSE_S * 1e9, rel=0.01)
        assert (bench.pauses, bench.paused) == (3, set())


@in_virtual_time
async def test_no_node_is_paused_without_faults_or_after_a_write_has_failed():
    async with Pausable(serves_when_paused=True) as bench:
        assert not (await bench.probed()).unserved
        bench.write("kv.x", OpType.FAIL)
        assert not (await bench.probed(KILL)).unserved
        assert not bench.pauses


@in_virtual_time
async def test_the_nodes_are_resumed_if_one_cannot_be_paused():
    async with Pausable(serves_when_paused=True) as bench:
        pause = bench.pause

        async def pause_all_but_the_last(node):
            if node == 3:
                raise ClusterError("node 3 is gone")
            await pause(node)

        bench.pause = pause_all_but_the_last
        with pytest.raises(ClusterError, match="node 3 is gone"):
            await bench.probed(KILL)
        assert (bench.pauses, bench.paused) == (2, set())
