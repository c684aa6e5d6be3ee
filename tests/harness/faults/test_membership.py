"""A change of membership that keeps failing is reported with the leader's answer."""

from types import SimpleNamespace

import pytest
from tests.harness.trial.live.in_memory import in_virtual_time, seconds_of

from seatrial.harness.cluster.cues import Cues
from seatrial.harness.cluster.driver import NoAnswer
from seatrial.harness.cluster.errors import DeadlineExceeded
from seatrial.harness.faults.membership import MembershipUnchanged, change_members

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
