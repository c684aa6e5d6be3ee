"""Threads are held between system calls, at breakpoints that do not change what a program computes."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from seatrial.harness.trial.runners.exact.holds import describe_blocks

pytestmark = [pytest.mark.slow, pytest.mark.full]

PROGRAMS = Path(__file__).with_name("programs")
# Its function has data after the return, and a jump past the prefix of an instruction.
AWKWARD = r"""
#include <stdio.h>
__asm__(".text\n .type with_data, @function\n with_data: .cfi_startproc\n"
        "  movzbl 1f+3(%rip), %eax\n  ret\n 1: .byte 0xc3, 0x74, 0x00, 0x2a, 0xc0, 0xc3\n .cfi_endproc\n"
        ".type past_prefix, @function\n past_prefix: .cfi_startproc\n"
        "  test %esi, %esi\n  je 2f\n  lock\n 2: incl (%rdi)\n  ret\n .cfi_endproc\n");
int with_data(void), past_prefix(int *count, int locks);
int main(void) {
    int count = 0;
    past_prefix(&count, 1), past_prefix(&count, 0);
    printf("%d %d", with_data(), count);
}
"""
RANDOM = r"""
#include <cpuid.h>
#include <immintrin.h>
#include <stdio.h>
int main(void) {
    unsigned a, b, c, d, word;
    unsigned short half;
    register unsigned long wide __asm__("r13");
    __cpuid(1, a, b, c, d);
    int succeeded = _rdrand32_step(&word) + _rdrand16_step(&half);
    __asm__ volatile("rdseed %0" : "=r"(wide));
    printf("%d %d %x %x %lx", !!(c & bit_RDRND), succeeded, word, half, wide);
}
"""


def build_c(directory, *flags, source=PROGRAMS / "races.c"):
    subprocess.run(["cc", "-w", "-pthread", "-o", directory / "program", source, *flags], check=True)
    return directory / "program"


def build_text(directory, text, *flags):
    (directory / "source.c").write_text(text)
    return build_c(directory, *flags, source=directory / "source.c")


def assert_only_the_bug_is_found(as_node, program, bug):
    """An endless race goes on until its bug shows, which takes a few of the 1,000 virtual seconds that it may have."""
    assert as_node(program, bug, "buggy", preempt=False)[1] == "passed\n"
    assert as_node(program, bug, "sound")[1] == "passed\n"
    execution, output = as_node(program, bug, "endless", until_ns=1000 * 10**9)
    assert output == "broken\n"
    assert as_node(program, bug, "endless", until_ns=1000 * 10**9) == (execution, output)
    return execution.coverage


def places_of_holds(coverage):
    places = describe_blocks({hold.block for hold in coverage.holds}, coverage.programs, Path)
    return {place.text for place in places.values()}


def line_of_gap(name):
    return next(number for number, line in enumerate((PROGRAMS / name).open(), 1) if "the gap" in line)


@pytest.mark.parametrize("bug", ["gap", "order", "wake", "fork"])
@pytest.mark.sampled(2)
def test_a_thread_bug_in_a_stripped_c_program_is_found_and_repeats(bug, as_node, tmp_path):
    coverage = assert_only_the_bug_is_found(as_node, build_c(tmp_path, "-O2", "-s"), bug)
    assert all(re.fullmatch(r"program at 0x[0-9a-f]+", place) for place in places_of_holds(coverage))


def test_a_hold_in_a_shared_library_is_named_by_its_function_and_line(as_node, tmp_path):
    library = build_c(tmp_path, "-g", "-shared", "-fPIC", "-DLIBRARY").rename(tmp_path / "libraces.so")
    program = build_text(tmp_path, "int race(char **); int main(int n, char **v) { return race(v); }", library)
    coverage = assert_only_the_bug_is_found(as_node, program, "gap")
    assert f"gap (races.c:{line_of_gap('races.c')})" in places_of_holds(coverage)


@pytest.mark.external
@pytest.mark.skipif(not shutil.which("go"), reason="go is not installed")
def test_a_thread_bug_in_a_stripped_go_program_is_found_and_named(as_node, tmp_path):
    subprocess.run(["go", "build", "-ldflags=-s -w", "-o", tmp_path / "program", PROGRAMS / "races.go"], check=True)
    places = places_of_holds(assert_only_the_bug_is_found(as_node, tmp_path / "program", "gap"))
    assert f"main.add (races.go:{line_of_gap('races.go')})" in places
    assert all(place.startswith("main.") for place in places)


@pytest.mark.external
@pytest.mark.skipif(not shutil.which("rustc"), reason="rustc is not installed")
def test_a_thread_bug_in_a_rust_program_is_found_and_named(as_node, tmp_path):
    subprocess.run(["rustc", "-O", "-g", "-o", tmp_path / "program", PROGRAMS / "races.rs"], check=True)
    places = places_of_holds(assert_only_the_bug_is_found(as_node, tmp_path / "program", "gap"))
    assert any(place.endswith(f"add (races.rs:{line_of_gap('races.rs')})") for place in places), places


@pytest.mark.parametrize("loop", ["spin", "back-off"])
def test_a_thread_that_spins_on_the_lock_of_a_held_one_does_not_change_the_replay(loop, as_node, tmp_path):
    program = build_c(tmp_path, "-O1")
    execution, output = as_node(program, loop, "sound")
    assert (output, bool(execution.coverage.holds)) == ("passed\n", True)
    assert as_node(program, loop, "sound") == (execution, output)


def test_no_breakpoint_is_put_into_data_or_inside_an_instruction(as_node, tmp_path):
    assert as_node(build_text(tmp_path, AWKWARD))[1] == "42 2"


def test_installed_programs_compute_the_same_with_breakpoints_and_no_single_thread_is_held(as_node):
    script = "seq 5000 | sort -r | gzip | gunzip | sed s/1/x/ | grep -c x; sha256sum </bin/sh; echo $((6 * 7))"
    execution, output = as_node("bash", "-c", script, preempt=False)
    assert output == subprocess.run(["bash", "-c", script], capture_output=True, text=True).stdout
    reached = {Path(program.path).name: len(program.reached) for program in execution.coverage.programs}
    assert reached["bash"] > 1000
    assert reached["gzip"] > 100
    assert as_node("sleep", "1")[0].coverage.holds == []


@pytest.mark.skipif(not shutil.which("objdump"), reason="objdump is not installed")
@pytest.mark.parametrize("name", ["bash", "gzip"])
@pytest.mark.sampled(1)
def test_every_block_starts_at_an_instruction_that_objdump_lists(name, engine):
    from seatrial.engine.blocks.functions import Program
    from seatrial.engine.blocks.tables import find_blocks

    path = Path(shutil.which(name))
    listing = subprocess.run(["objdump", "-d", "--no-show-raw-insn", path], capture_output=True, text=True).stdout
    instructions = {int(address, 16) for address in re.findall(r"^ *([0-9a-f]+):\t", listing, re.MULTILINE)}
    blocks = find_blocks(Program(path.read_bytes()))
    assert blocks.keys() <= instructions
    assert len(blocks) > len(instructions) / 10


@pytest.mark.parametrize("size", [0, 3, 64, 5000, -100])
def test_a_damaged_file_gets_an_empty_table(size, engine):
    from seatrial.engine.blocks.tables import table_of

    assert table_of(Path(shutil.which("gzip")).read_bytes()[:size]) == bytes(16)


def test_the_cpus_random_numbers_follow_the_seed_on_any_host(as_node, tmp_path):
    program = build_text(tmp_path, RANDOM, "-mrdrnd")
    first, again, other = (as_node(program, seed=seed)[1].split() for seed in (1, 1, 2))
    assert first == again
    assert first[:2] == other[:2] == ["0", "2"]
    assert all(a != b for a, b in zip(first[2:], other[2:], strict=True))
    assert int(first[4], 16) > 2**32


def test_an_interpreter_is_reported_and_gets_no_breakpoints(as_node):
    execution, output = as_node(sys.executable, "-I", "-S", "-c", "print(6 * 7)")
    assert (output, execution.coverage.interpreters) == ("42\n", ["Python"])
    assert not any(program.reached for program in execution.coverage.programs)


def test_holds_begin_only_while_they_are_allowed(as_node, tmp_path):
    program = build_c(tmp_path, "-g")
    for mode, has_late_holds in (("preempt", True), ("preempt-briefly", False)):
        execution, _ = as_node(program, "gap", "sound", mode=mode)
        times_ns = [hold.time_ns for hold in execution.coverage.holds]
        assert times_ns and (max(times_ns) > 301_000_000) == has_late_holds


def test_a_run_without_coverage_records_none_and_still_finds_a_race(as_node, tmp_path):
    program = build_c(tmp_path, "-g")
    execution, output = as_node(program, "gap", "endless", mode="preempt-without-coverage", until_ns=1000 * 10**9)
    assert output == "broken\n" and not execution.coverage.first_visits()
