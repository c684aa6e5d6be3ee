"""The polls of the nodes' statuses, against nodes in memory and in virtual time."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest
from tests.harness.trial.live.in_memory import in_virtual_time, now

from seatrial.harness.cluster.cues import Cue, CueKind, Cues
from seatrial.harness.cluster.standings import Standings
from seatrial.harness.cluster.status import UP, NodeStatus
from seatrial.harness.trial.live.status_poller import StatusPoll
from seatrial.history import FaultEvent
from seatrial.lifetimes.cancellation import cancel_and_wait


class Polled(Standings):
    """Two nodes that are being polled. A test changes their index, and the delay of their next responses."""

    nodes = (1, 2)

    def __init__(self, *, has_engine=False):
        self.has_engine, self.cues, self.began = has_engine, Cues(), now()
        self.applied, self.delays_s, self.hung, self.down, self.asked = 1, [], set(), set(), []
        self.samples, self.digest = [], None
        self.poll = StatusPoll(self, self.samples.append, self.now_ns)

    def now_ns(self):
        return round((now() - self.began) * 1e9)

    def running(self):
        return [node for node in self.nodes if node not in self.down]

    def node_state(self, node):
        return SimpleNamespace(state="down" if node in self.down else "running")

    async def status(self, node, *, digest, timeout):
        self.asked.append(node)
        if node in self.hung | self.down:
            await asyncio.sleep(timeout if node in self.hung else 0)
            return [NodeStatus(node=node, group="g", error="no response")]
        status = NodeStatus(node=node, group="g", role=UP, last_applied=self.applied, digest=self.digest)
        await asyncio.sleep(self.delays_s.pop() if self.delays_s else 0)
        return [status]

    async def __aenter__(self):
        self.task = asyncio.ensure_future(self.poll.run())
        await asyncio.sleep(0.05)
        return self

    async def __aexit__(self, *error):
        await cancel_and_wait([self.task])

    def seen(self, node):
        return [sample.error or sample.last_applied for sample in self.samples if sample.node == node]


@in_virtual_time
async def test_a_change_is_recorded_at_once_and_an_unchanged_status_every_two_seconds():
    async with Polled() as cluster:
        await asyncio.sleep(3)
        cluster.applied = 2
        await asyncio.sleep(0.1)
    assert cluster.seen(1) == [1, 1, 2]


@in_virtual_time
async def test_a_node_that_hangs_is_recorded_as_silent_and_does_not_delay_the_other():
    async with Polled() as cluster:
        cluster.hung, hung_ns = {1}, cluster.now_ns()
        for cluster.applied in range(2, 12):
            await asyncio.sleep(0.15)
    assert cluster.seen(1) == [1, "no response"]
    assert cluster.seen(2) == list(range(1, 12))
    assert cluster.poll.silent_since(hung_ns) == [1]
    assert cluster.poll.silent_since(0) == []  # It gave its only status later.


@in_virtual_time
async def test_a_slow_response_is_not_recorded_after_a_newer_one_as_if_the_index_had_decreased():
    cluster = Polled()
    cluster.delays_s = [0.3]
    slow = asyncio.ensure_future(cluster.poll.ask(1))
    await asyncio.sleep(0.1)
    cluster.applied = 2
    await asyncio.gather(slow, cluster.poll.ask(1))
    assert cluster.seen(1) == [1, 2]


@pytest.mark.parametrize("has_engine", [False, True])
@pytest.mark.parametrize(("kind", "seen"), [(CueKind.LOG, [1, 2]), (CueKind.MESSAGE, [1, 2]), (CueKind.COMMIT, [1])])
@in_virtual_time
async def test_a_sign_of_an_election_has_its_node_polled_at_once(kind, seen, has_engine):
    async with Polled(has_engine=has_engine) as cluster:
        cluster.applied = 2
        cluster.cues.emit(Cue(kind, 1))
        await asyncio.sleep(0.01)
    assert (cluster.seen(1), cluster.seen(2)) == (seen, [1])


@in_virtual_time
async def test_under_the_engine_a_stopped_node_is_polled_rarely_but_closely_from_its_restart():
    async with Polled(has_engine=True) as cluster:
        kill = FaultEvent(time_ns=cluster.now_ns(), type="inject", id=0, fault="kill", description="", targets=(1,))
        cluster.down = {1}
        cluster.poll.on_fault(kill)
        await asyncio.sleep(60)
        assert cluster.asked.count(1) < cluster.asked.count(2) / 3
        cluster.down, cluster.applied = set(), 0
        cluster.poll.on_fault(replace(kill, type="heal", time_ns=cluster.now_ns()))
        for applied in (1, 2):
            await asyncio.sleep(0.12)
            cluster.applied = applied
        await asyncio.sleep(0.12)
    assert cluster.seen(1)[-4:] == ["no response", 0, 1, 2]


@pytest.mark.parametrize(("digest", "recorded"), [(None, [1, 2]), ("a", [1, 1, 2, 2])])
@in_virtual_time
async def test_the_first_repetition_of_a_digest_is_recorded(digest, recorded):
    nodes = Polled()
    nodes.digest = digest
    for applied in (1, 1, 1, 2, 2, 2):
        nodes.applied = applied
        await nodes.poll.ask(1)
    assert nodes.seen(1) == recorded
