"""A majority must serve without any one node, and also after a transfer to a follower that is down."""

from seatrial.env import Rng
from seatrial.harness.faults.episodes import Scope, Setting
from seatrial.harness.faults.generators.minorities import draw_minority
from seatrial.harness.faults.plan import parse_kinds
from seatrial.harness.faults.targets import Target

SETTING = Setting(nodes=3, duration_range_us=(200_000, 3_000_000), tells_leader=True)


def faults_of(kinds):
    return draw_minority(Scope(parse_kinds(kinds), SETTING), Rng(1)).faults


def long_outages(faults):
    return [fault for fault in faults if fault.duration_us > SETTING.majority_wait_us]


def test_the_leader_and_each_node_are_away_long_enough_to_show_a_stall():
    assert [fault.target for fault in long_outages(faults_of("kill"))] == [Target.LEADER, (1,), (2,), (3,)]


def test_a_silent_node_stays_away_until_the_others_have_noticed():
    outages = long_outages(faults_of("pause,isolate"))
    wanted = {(kind, target) for kind in ("pause", "isolate") for target in (Target.LEADER, Target.FOLLOWER)}
    assert wanted <= {(fault.kind, fault.target) for fault in outages}
    assert all(fault.until.after_us >= SETTING.failover_us for fault in outages)


def test_the_leader_hands_over_to_a_follower_that_then_stays_down_long_enough_to_show_a_stall():
    faults = faults_of("kill,transfer-leadership")
    transfer, ordinary = (fault for fault in faults if fault.kind == "transfer-leadership")
    outage = faults[faults.index(transfer) - 1]
    assert outage.target is Target.FOLLOWER and transfer.build().to_stopped
    assert outage.at_us < transfer.at_us < outage.at_us + outage.duration_us - SETTING.majority_wait_us
    assert ordinary.at_us > outage.at_us + outage.duration_us and not ordinary.build().to_stopped
