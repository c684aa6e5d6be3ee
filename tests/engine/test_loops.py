"""A node that loops forever is named, and one that waits, computes or stops looping is not."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from seatrial.harness.trial.judge.loops import endless, verdict_of_loops
from seatrial.harness.trial.runners.exact.holds import describe_blocks

SECOND = 10**9
ADDRESSES = """
ports = { peer = 7000, http = 8000 }
endpoints.http = "http://{http_address}"
"""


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
        ("rereads-in-threads", "repeats a read that fails, without waiting", "read_again"),
        ("rereads-many", "repeats a read that fails, without waiting", "read_all_again"),
        ("spins", "spins without a system call", "await_flag"),
    ],
)
@pytest.mark.sampled(2)
def test_an_endless_loop_is_cheap_and_its_function_is_named(mode, error, place, program, as_node):
    execution, _ = as_node(program, mode, preempt=False)
    loops = endless(execution.loops, healed_ns=0)
    places = describe_blocks({loop.block for loop in loops}, execution.coverage.programs, Path)
    (anomaly,) = verdict_of_loops(loops, places, origin_ns=0).anomalies
    assert (anomaly.name, anomaly.node, anomaly.detail) == ("endless-loop", 1, {"error": error, "place": place})
    assert "loops.c:" in anomaly.message
    assert execution.calls < 5000


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["polls", "polls-many", "gives-up", "computes", "spins-briefly"])
def test_a_program_that_waits_or_ends_its_loop_is_not_accused(mode, program, as_node):
    execution, _ = as_node(program, mode, preempt=False)
    assert execution.loops == []


@pytest.mark.slow
def test_a_node_that_never_waits_uses_up_its_calls_and_its_function_is_named(program, as_node):
    reason = "loops (node 1) seems to loop: it has made 1000 system calls without waiting or reading any data"
    execution, _ = as_node(program, "reopens", preempt=False, restless_calls=1000, failure=reason)
    (place,) = describe_blocks({execution.computing_at}, execution.coverage.programs, Path).values()
    assert place.function == "await_file"
    assert execution.calls < 2000


@pytest.mark.slow
def test_a_node_that_moves_data_or_waits_does_not_use_up_its_calls(program, as_node):
    execution, _ = as_node(program, "works", preempt=False, restless_calls=1000)
    assert (execution.ending, execution.calls > 7000) == ("exited", True)


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(
    ("mode", "loop", "function"),
    [("rereads-forever", "node 1 loops", "read_again"), ("reopens", "(node 1) seems to loop", "await_file")],
)
@pytest.mark.sampled(1)
def test_a_search_names_the_line_at_which_a_node_loops_at_its_start(mode, loop, function, program, engine, tmp_path):
    (tmp_path / "s.toml").write_text(f'name = "s"\ncommand = ["{program}", "{mode}"]\n{ADDRESSES}')
    options = "--system s.toml --env exact --nodes 1 --seed 1 --budget 1s --repeat 1 --jobs 1 --out found --json"
    command = [sys.executable, "-m", "seatrial", "search", *options.split()]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=280)
    assert '"unknown"' in done.stdout, done.stderr
    (doubt,) = json.loads(done.stdout)["unknown"]
    assert loop in doubt["message"]
    assert f"in {function} (loops.c:" in doubt["message"]
