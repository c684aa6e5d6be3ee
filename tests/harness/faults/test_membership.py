"""A learner is promoted once it has caught up. A change that keeps failing is reported with the leader's answer."""

import asyncio
from types import SimpleNamespace

import pytest
from tests.harness.trial.live.in_memory import in_virtual_time, seconds_of

from seatrial.env import Rng
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.cues import Cues
from seatrial.harness.cluster.driver import NoAnswer
from seatrial.harness.cluster.errors import DeadlineExceeded
from seatrial.harness.cluster.standings import Standings
from seatrial.harness.cluster.status import NodeStatus
from seatrial.harness.faults.membership import AddMember, MembershipUnchanged, change_members
from seatrial.membership import Membership, Standing

CURL = "curl exited with status 22:  Left Speed\n 0 0 --:--:-- --:--:-- 227\ncurl: (22) The server returned 500"


@pytest.fixture
def log(tmp_path):
    (tmp_path / "log").write_text(5 * ("error: connection refused\n" * 2 + "error: the member did not catch up\n"))
    return tmp_path / "log"


class Members:
    """A cluster whose leader, if it has one, begins to log when it refuses its first change."""

    nodes = (1, 2, 3)
    driver = SimpleNamespace(start_timeout=None)

    cues = Cues()

    def __init__(self, log, refusals, leader=2):
        self.log, self.refusals, self.leader, self.has_refused = log, refusals, leader, False

    def log_files(self, node):
        return [self.log] if node == self.leader and self.has_refused else []

    async def wait_for_leader(self, timeout):
        if self.leader is None:
            raise DeadlineExceeded("leader", timeout, {})
        return self.leader

    async def operate(self, operation, node, leader):
        if self.refusals:
            self.refusals, self.has_refused = self.refusals - 1, True
            raise NoAnswer(CURL)


@in_virtual_time
async def test_a_change_that_is_refused_only_for_a_while_succeeds(log):
    assert await seconds_of(change_members(Members(log, 3), "add_member", 3, 0.9)) < 0.9


@pytest.mark.parametrize(
    ("leader", "outcome"),
    [
        (
            2,
            'the leader, node 2, answered "curl exited with status 22: curl: (22) The server returned 500", and logged '
            '"error: the member did not catch up" 5 times',
        ),
        (None, "no leader was found"),
    ],
)
@in_virtual_time
async def test_a_change_that_keeps_failing_quotes_the_leader(log, leader, outcome):
    with pytest.raises(MembershipUnchanged) as raised:
        await change_members(Members(log, 99, leader), "add_member", 3, 0.9)
    assert str(raised.value) == f"add_member of node 3 kept failing for 0.9 s: {outcome}"


class WithLearners(Members, Standings):
    """A cluster without node 3, which reaches the others' index at the time `caught_up_at` once it runs."""

    driver = SimpleNamespace(
        name="store", group="kv", sharded=False, start_timeout=None, description_error=None, implements=lambda _: True
    )
    poll_s = 0.5
    wait_until, leaders_in = Cluster.wait_until, Cluster.leaders_in

    def __init__(self, caught_up_at):
        super().__init__(log=None, refusals=0)
        self.standings[3] = Standing.REMOVED
        self.caught_up_at, self.up, self.steps = caught_up_at, {1, 2, 3}, []

    def running(self):
        return tuple(sorted(self.up))

    def node_state(self, node):
        return SimpleNamespace(state="running" if node in self.up else "down")

    def exits_of(self, node):
        return 0

    def _last_said(self, statuses):
        return {}

    async def statuses(self, timeout):
        is_behind = asyncio.get_running_loop().time() < self.caught_up_at
        applied = {1: 9, 2: 9, 3: 0 if is_behind else 9}
        roles = {1: "follower", 2: "leader", 3: "follower"}
        return {n: [NodeStatus(node=n, group="kv", role=roles[n], leader=2, last_applied=applied[n])] for n in roles}

    async def kill(self, node):
        self.up.remove(node)

    async def wipe(self, node):
        self.steps.append(("wipe", node in self.up))

    async def start(self, node):
        self.up.add(node)

    async def operate(self, operation, node, leader):
        self.steps.append((operation, node in self.up))


@pytest.mark.parametrize("catches_up", [True, False])
@in_virtual_time
async def test_a_learner_counts_for_no_majority_and_is_promoted_only_once_it_has_caught_up(catches_up):
    cluster = WithLearners(asyncio.get_running_loop().time() + (5 if catches_up else 1000))
    cluster.on_older_build = frozenset()
    steps = AddMember().inject(cluster, (3,), Rng(1))
    effect = await anext(steps)
    assert cluster.membership == Membership((1, 2), undecided=(3,))
    await asyncio.sleep(2)
    assert cluster.membership == Membership((1, 2), learners=(3,))
    await anext(steps, None)
    promotion = [("promote_learner", True)] if catches_up else []
    assert cluster.steps == [("wipe", False), ("add_learner", False), *promotion]
    assert (3 in cluster.membership.voters, "note" in effect.details) == (catches_up, not catches_up)
