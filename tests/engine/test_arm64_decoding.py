"""The decoder for arm64 agrees with objdump, and keeps breakpoints out of data and exclusive pairs."""

import re
import shutil
import struct
import subprocess
from pathlib import Path

import pytest

from seatrial.engine.blocks.arm64 import Arm64Sweep
from seatrial.engine.blocks.functions import Program
from seatrial.engine.blocks.tables import Trait, find_blocks

PROGRAMS = Path(__file__).with_name("programs")
START = 0x1000
NOP, RET, BR_X1, SVC, YIELD = 0xD503201F, 0xD65F03C0, 0xD61F0020, 0xD4000001, 0xD503203F
READ_COUNTER, READ_THREAD_POINTER, NOT_AN_INSTRUCTION = 0xD53BE043, 0xD53BD040, 0xFFFFFFFF
NEEDS_COMPILER = pytest.mark.skipif(not shutil.which("aarch64-linux-gnu-gcc"), reason="needs aarch64-linux-gnu-gcc")


def decoded(*words):
    return Arm64Sweep(struct.pack(f"<{len(words)}I", *words), START).reachable()


def indexes(addresses):
    return sorted((address - START) // 4 for address in addresses)


def test_an_exclusive_pair_has_breakpoints_only_around_it():
    # ldaxr x0, [x2]; cmp x0, x1; b.ne 5; stlxr w3, x4, [x2]; cbnz w3, 0; ret
    found = decoded(0xC85FFC40, 0xEB01001F, 0x54000061, 0xC803FC44, 0x35FFFF83, RET)
    assert indexes(found.blocks) == indexes(found.around_atomics) == indexes(found.instructions) == [0, 5]


def test_the_counter_pauses_and_system_calls_are_recognized():
    found = decoded(READ_THREAD_POINTER, READ_COUNTER, YIELD, SVC, RET)
    assert (indexes(found.host_instructions), indexes(found.pauses)) == ([1], [2])
    assert indexes(found.instructions) == [0, 1, 2, 4]


def test_the_cases_of_a_switch_are_code():
    # adr x2, 4; add x1, x2, w1, sxtb #2; br x1
    assert indexes(decoded(0x10000082, 0x8B218841, BR_X1, NOP, RET, RET).blocks) == [0, 4, 5]


def test_a_constant_that_looks_like_an_instruction_is_not_code():
    assert indexes(decoded(0x18000041, BR_X1, RET).blocks) == [0]  # ldr w1, 2


def test_a_function_with_an_unknown_instruction_gets_no_breakpoint():
    assert not decoded(NOP, NOT_AN_INSTRUCTION, RET).blocks


@pytest.mark.external
@NEEDS_COMPILER
@pytest.mark.parametrize(
    "flags", ["-O0", "-O2 -mno-outline-atomics", "-O2 -march=armv8.3-a -mbranch-protection=standard"]
)
@pytest.mark.sampled(1)
def test_the_blocks_of_a_program_are_those_that_objdump_shows(flags, tmp_path):
    program = tmp_path / "races"
    compiler = ["aarch64-linux-gnu-gcc", "-w", "-pthread", *flags.split()]
    subprocess.run([*compiler, "-o", program, PROGRAMS / "races.c"], check=True)
    command = ["aarch64-linux-gnu-objdump", "-d", "--no-show-raw-insn", "--disassemble=gap", program]
    lines = re.findall(r"^ *([0-9a-f]+):\t(.*)", subprocess.check_output(command, text=True), re.MULTILINE)
    listing = {int(address, 16): text for address, text in lines}
    blocks = {at: traits for at, traits in find_blocks(Program(program.read_bytes())).items() if at in listing}
    targets = {int(match[1], 16) for text in listing.values() if (match := re.search(r"(\w+) <gap\+", text))}
    locks = {address for address, text in listing.items() if "<pthread_mutex_" in text}
    assert targets and locks
    assert targets <= blocks.keys()
    assert all(blocks[address] == Trait.OWN_CODE | Trait.NEAR_SYNC for address in locks)
