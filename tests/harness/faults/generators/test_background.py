"""Brief crashes wait for a held thread, and some overlap a maintenance operation."""

from seatrial.env import Rng
from seatrial.harness.faults.episodes import Scope, Setting
from seatrial.harness.faults.generators.background import draw_background
from seatrial.harness.faults.plan import Load, parse_kinds


def episode(kinds, maintenance=("compact",), has_engine=True):
    setting = Setting(nodes=3, duration_range_us=(200_000, 3_000_000), maintenance=maintenance, has_engine=has_engine)
    return draw_background(Scope(parse_kinds(kinds), setting), Rng(1))


def test_maintenance_begins_on_a_node_while_its_crash_waits_for_a_held_thread():
    drawn = episode("kill,maintenance")
    crashes = [fault for fault in drawn.faults if fault.kind == "kill"]
    operations = [fault for fault in drawn.faults if fault.kind == "maintenance"]
    assert drawn.load is Load.AT_TRIGGERS
    assert 0 < len(operations) < len(crashes)
    assert all(crash.when.site for crash in crashes)
    for operation in operations:
        (crash,) = (one for one in crashes if one.at_us < operation.at_us < one.at_us + one.duration_us)
        assert (operation.target, operation.settings) == (crash.target, {"operation": "compact"})
        assert crash.when.site == "file"  # A hold at a clock would often keep the operation from starting.


def test_the_operations_take_turns():
    faults = episode("kill,maintenance", maintenance=("compact", "defragment")).faults
    operations = [fault.settings["operation"] for fault in faults if fault.kind == "maintenance"]
    assert sorted(operations) == ["compact", "compact", "defragment", "defragment"]


def test_it_has_only_the_requested_faults():
    assert {fault.kind for fault in episode("kill,pause").faults} == {"kill"}


def test_there_is_no_such_episode_without_the_engine_maintenance_or_a_crash():
    assert episode("kill", has_engine=False) is None
    assert episode("kill", maintenance=()) is None
    assert episode("pause,maintenance") is None
