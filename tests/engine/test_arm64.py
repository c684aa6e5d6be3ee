"""What only arm64 has: exclusive pairs, its counter and pointer authentication. scripts/test-arm64.sh runs this."""

import platform
import subprocess
from pathlib import Path

import pytest
from tests.engine.test_engine import assert_conforms, run
from tests.engine.test_preemption import assert_only_the_bug_is_found, line_of_gap, places_of_holds
from tests.engine.test_stacks import waiters_in

from seatrial.engine.bundle import uncontrolled_instruction

pytestmark = [pytest.mark.slow, pytest.mark.skipif(platform.machine() != "aarch64", reason="needs arm64")]
GO_PROGRAMS = Path(__file__).parents[2] / "go"  # The guest has no Go, so the script compiles these on the host.
NEEDS_GO_PROGRAMS = pytest.mark.skipif(not GO_PROGRAMS.exists(), reason="needs Go on the guest's host")


@pytest.fixture(scope="module")
def program(engine, tmp_path_factory):
    path = tmp_path_factory.mktemp("arm64") / "arm64"
    flags = ["-O1", "-pthread", "-mno-outline-atomics", "-mbranch-protection=standard"]
    subprocess.run(["cc", *flags, "-o", path, Path(__file__).with_name("programs") / "arm64.c"], check=True)
    return str(path)


def test_a_thread_that_spins_in_an_exclusive_pair_lets_the_holder_run(program, as_node):
    first = as_node(program, "spin")
    assert first[1] == "acquired\n"
    assert as_node(program, "spin") == first


def test_a_thread_that_counts_in_exclusive_pairs_is_not_taken_to_spin(program, engine):
    execution, output = run([program, "count"], engine)
    assert output == "20000000\n"
    assert execution.elapsed_ns < 5_000_000  # A thread that spins would sleep for this long.


def test_a_node_reads_virtual_time_from_the_counter_on_any_kernel(program, as_node):
    assert as_node(program, "counter")[1] == "1000000000 Hz, slept 3 s\n"


def test_a_program_without_breakpoints_does_so_if_the_kernel_traps_the_counter(program, engine):
    is_virtual = run([program, "counter"], engine)[1] == "1000000000 Hz, slept 3 s\n"
    assert is_virtual == (not uncontrolled_instruction())


@pytest.mark.skipif("paca" not in Path("/proc/cpuinfo").read_text().split(), reason="needs pointer authentication")
def test_return_addresses_are_signed_only_outside_the_engine(program, engine):
    assert subprocess.check_output([program, "sign"], text=True) == "signed\n"
    assert run([program, "sign"], engine)[1] == "plain\n"


@NEEDS_GO_PROGRAMS
def test_a_go_program_behaves_as_on_linux_and_repeats(engine, tmp_path):
    assert_conforms([str(GO_PROGRAMS / "conformance")], engine, tmp_path)


@NEEDS_GO_PROGRAMS
def test_a_thread_bug_in_a_go_program_is_found_and_named(as_node):
    places = places_of_holds(assert_only_the_bug_is_found(as_node, GO_PROGRAMS / "races", "gap"))
    assert f"main.add (races.go:{line_of_gap('races.go')})" in places


@NEEDS_GO_PROGRAMS
def test_the_goroutine_that_locks_twice_is_blamed(as_node):
    waiters = waiters_in(as_node(GO_PROGRAMS / "stuck", stacks=True)[0])
    blamed = next(one.describe() for one in waiters if one.is_stuck)
    assert blamed.endswith("in main.size (stuck.go:12), called from main.handle (stuck.go:20)")
