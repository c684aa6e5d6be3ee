"""Brief crashes wait for the calls of a system's declared operations, or hit its maintenance."""

import pytest

from seatrial.env import Rng
from seatrial.harness.faults.episodes import Scope, Setting
from seatrial.harness.faults.generators.interruptions import draw_interruptions
from seatrial.harness.faults.plan import Load, parse_kinds


def episode(kinds, **facts):
    setting = Setting(nodes=1, duration_range_us=(200_000, 3_000_000), **facts)
    return draw_interruptions(Scope(parse_kinds(kinds), setting), Rng(1))


@pytest.mark.parametrize("has_engine", [True, False])
def test_each_crash_waits_for_a_file_operation_that_the_environment_can_see(has_engine):
    faults = episode("pause,power-failure,kill", has_operations=True, has_engine=has_engine).faults
    assert {fault.kind for fault in faults} == {"kill"}
    assert {(fault.when.site == "file", fault.when.syscall is None) for fault in faults} == {(has_engine, has_engine)}


def test_there_is_no_such_episode_without_operations_or_a_crash():
    assert episode("kill") is None
    assert episode("pause", has_operations=True) is None
    assert episode("kill", maintenance=("compact",), has_engine=True) is None


def test_maintenance_begins_on_a_node_while_its_crash_waits_for_a_held_thread():
    drawn = episode("kill,maintenance", maintenance=("compact",), has_engine=True)
    crashes = [fault for fault in drawn.faults if fault.kind == "kill"]
    operations = [fault for fault in drawn.faults if fault.kind == "maintenance"]
    assert drawn.load is Load.AT_TRIGGERS
    assert 0 < len(operations) < len(crashes)
    assert all(crash.when.site for crash in crashes)
    for operation in operations:
        (crash,) = (one for one in crashes if one.at_us < operation.at_us < one.at_us + one.duration_us)
        assert (operation.target, operation.settings) == (crash.target, {"operation": "compact"})
