"""A node that loops forever is named, and one that waits, computes or stops looping is not."""

import subprocess
from pathlib import Path

import pytest

from seatrial.harness.environments.exact.loops import Loop, endless, verdict_of_loops
from seatrial.harness.environments.exact.trial.holds import describe_blocks

SECOND = 10**9


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    path = tmp_path_factory.mktemp("loops") / "loops"
    subprocess.run(["cc", "-w", "-g", "-pthread", "-o", path, Path(__file__).parent / "programs/loops.c"], check=True)
    return path


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(
    ("mode", "error", "place"),
    [
        ("rereads", "repeats a read that fails, without waiting", "read_again"),
        ("rereads-with-stale-word", "repeats a read that fails, without waiting", "read_through_library"),
        ("spins", "spins without a system call", "await_flag"),
    ],
)
def test_an_endless_loop_is_cheap_and_its_function_is_named(mode, error, place, program, as_node):
    execution, _ = as_node(program, mode, preempt=False)
    loops = endless(execution.loops, healed_ns=0)
    places = describe_blocks({loop.block for loop in loops}, execution.coverage.programs, Path)
    (anomaly,) = verdict_of_loops(loops, places, origin_ns=0).anomalies
    assert (anomaly.name, anomaly.node, anomaly.detail) == ("endless-loop", 1, {"error": error, "place": place})
    assert "loops.c:" in anomaly.message
    assert execution.calls < 5000


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["polls", "gives-up", "computes", "spins-briefly"])
def test_a_program_that_waits_or_ends_its_loop_is_not_accused(mode, program, as_node):
    execution, _ = as_node(program, mode, preempt=False)
    assert execution.loops == []


@pytest.mark.parametrize(("began_s", "seen_s", "counts"), [(1, 11, True), (1, 10, False), (10, 11, False)])
def test_a_loop_counts_only_if_it_has_lasted_and_has_outlived_the_faults(began_s, seen_s, counts):
    loop = Loop(1, began_s * SECOND, seen_s * SECOND, "accept", None)
    assert endless([loop], healed_ns=10 * SECOND) == ([loop] if counts else [])
