"""The lengths of absences and of uncommitted tails."""

from dataclasses import replace

from seatrial.env import Rng
from seatrial.harness.faults.episodes import Scope, Setting
from seatrial.harness.faults.generators.absences import draw_absence, draw_lapse, draw_relapse
from seatrial.harness.faults.generators.tails import draw_tail
from seatrial.harness.faults.plan import Load, parse_kinds

SETTING = Setting(nodes=3, duration_range_us=(200_000, 3_000_000), has_engine=True, tells_leader=True)
SCOPE = Scope(parse_kinds("kill,isolate"), SETTING)


def faults_of(draw):
    return [fault for seed in range(200) for fault in draw(SCOPE, Rng(seed)).faults]


def test_backlogs_outages_and_tails_span_orders_of_magnitude():
    absences = [fault for fault in faults_of(draw_absence) if fault.until and fault.until.writes]
    backlogs = [fault.until.writes for fault in absences]
    outages_s = [fault.until.delay_us / 1e6 for fault in absences]
    tails = [fault.flood for fault in faults_of(draw_tail) if fault.flood]
    assert min(backlogs) < 20 and max(backlogs) > 1000
    assert min(outages_s) < 1 and max(outages_s) > 40
    assert min(tails) < 20 and max(tails) > 100
    loads = {draw_absence(SCOPE, Rng(seed)).load for seed in range(20)}
    assert loads == {Load.BACKLOG, Load.BACKLOG_THEN_QUIET, Load.RELAPSE}


def test_a_recovering_node_gets_any_fault_of_one_node_and_no_write_follows():
    suitable = {"kill", "partition", "pause", "disk-full", "fail-call", "short-write", "slow-disk", "clock-skew", "cut"}
    scope = Scope(parse_kinds(",".join([*sorted(suitable), "kill-all", "wipe", "cut-clients"])), SETTING)
    episodes = [draw_relapse(scope, Rng(seed)) for seed in range(200)]
    assert {episode.faults[1].kind for episode in episodes} == suitable
    assert {episode.load for episode in episodes} == {Load.RELAPSE}
    for absence, second in (episode.faults for episode in episodes):
        assert second.target in (absence.target, "leader") and second.at_us > absence.at_us + absence.duration_us


def test_a_lapse_is_brief_and_lets_the_others_run_an_operation():
    scope = Scope(parse_kinds("kill,isolate,maintenance"), replace(SETTING, maintenance=("snapshot",)))
    for seed in range(20):
        operation, absence = draw_lapse(scope, Rng(seed)).faults
        assert operation.kind == "maintenance" and {*operation.target} == {1, 2, 3} - {*absence.target}
        assert absence.kind == "kill"
        assert absence.until.writes <= 40 and absence.until.delay_us < SETTING.failover_us
    assert draw_lapse(SCOPE, Rng(1)) is None
