"""A majority must serve without the leader, and also after a transfer to a follower that is down."""

from seatrial.env import Rng
from seatrial.harness.faults.episodes import Scope, Setting
from seatrial.harness.faults.generators.minorities import draw_minority
from seatrial.harness.faults.plan import parse_kinds
from seatrial.harness.faults.targets import Target

SETTING = Setting(nodes=3, duration_range_us=(200_000, 3_000_000), tells_leader=True)


def faults_of(kinds):
    return draw_minority(Scope(parse_kinds(kinds), SETTING), Rng(1)).faults


def test_without_transfers_the_episode_ends_with_a_long_outage_of_the_leader():
    last = faults_of("kill,isolate")[-1]
    assert (last.kind, last.target) == ("kill", Target.LEADER) and last.duration_us > SETTING.majority_wait_us


def test_the_leader_hands_over_to_a_follower_that_then_stays_down_long_enough_to_show_a_stall():
    *_, outage, transfer, ordinary = faults_of("kill,transfer-leadership")
    assert outage.target is Target.FOLLOWER and transfer.build().to_stopped
    assert outage.at_us < transfer.at_us < outage.at_us + outage.duration_us - SETTING.majority_wait_us
    assert ordinary.at_us > outage.at_us + outage.duration_us and not ordinary.build().to_stopped
