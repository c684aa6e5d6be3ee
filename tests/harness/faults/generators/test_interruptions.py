"""Brief crashes wait for the file operations of a system's declared operations."""

import pytest

from seatrial.env import Rng
from seatrial.harness.faults.episodes import Scope, Setting
from seatrial.harness.faults.generators.interruptions import draw_interruptions
from seatrial.harness.faults.plan import parse_kinds


def episode(kinds, **facts):
    setting = Setting(nodes=1, duration_range_us=(200_000, 3_000_000), **facts)
    return draw_interruptions(Scope(parse_kinds(kinds), setting), Rng(1))


@pytest.mark.parametrize("has_engine", [True, False])
def test_each_crash_waits_for_a_file_operation_that_the_environment_can_see(has_engine):
    faults = episode("pause,power-failure,kill", has_operations=True, has_engine=has_engine).faults
    assert {fault.kind for fault in faults} == {"kill"}
    assert {(fault.when.site == "file", fault.when.syscall is None) for fault in faults} == {(has_engine, has_engine)}


def test_the_requests_of_a_users_workload_are_interrupted_too():
    assert episode("kill", has_user_workload=True) == episode("kill", has_operations=True)


def test_there_is_no_such_episode_without_operations_or_a_crash():
    assert episode("kill") is None
    assert episode("pause", has_operations=True) is None


def test_the_crashes_of_real_processes_share_one_wait_for_calls_that_may_never_come():
    assert sum(fault.when.within_us for fault in episode("kill", has_operations=True).faults) <= 9_000_000
