"""Decodes the instructions of arm64.

A trap between a load-exclusive and its store-exclusive makes the store fail, so no breakpoint is put between them. Nor
is one put on the branch that tests the store's result, because a real interrupt can change that result.
"""

from __future__ import annotations

import re
from functools import cache
from typing import Final, NamedTuple

from capstone import CS_ARCH_ARM64, CS_MODE_ARM, Cs

from seatrial.engine.blocks.decoding import Sweep

WIDTH: Final = 4
DATA: Final = ".byte"  # Capstone's name for a word that is not an instruction.
# The encodings of mrs from cntfrq_el0, cntvct_el0 and cntvctss_el0, into any register.
COUNTER_READ: Final = re.compile(rb"[\x00-\x1f\x40-\x5f\xc0-\xdf]\xe0\x3b\xd5")
CONDITIONAL: Final = ("b.", "bc.", "cbz", "cbnz", "tbz", "tbnz")
INDIRECT_JUMPS: Final = frozenset({"br", "braa", "braaz", "brab", "brabz"})
TRAPS: Final = frozenset({"brk", "hlt", "udf", DATA})
PAUSES: Final = frozenset({"yield", "wfe", "isb"})
ATOMICS: Final = re.compile(r"cas|swp|stlr|(ld|st)(add|clr|eor|set|[su]max|[su]min)")
EXCLUSIVE_LOADS: Final = ("ldxr", "ldaxr", "ldxp", "ldaxp")
EXCLUSIVE_STORES: Final = ("stxr", "stlxr", "stxp", "stlxp")
EXCLUSIVE_INSTRUCTIONS_MAX: Final = 32  # The architecture guarantees progress only for a pair within 128 bytes.
SWITCH_INSTRUCTIONS_MAX: Final = 4  # from the adr of a switch statement to its jump
LITERAL: Final = re.compile(r"\w+, #\w+")  # the operands of an instruction that names an address of its own code


class Instruction(NamedTuple):
    address: int
    size: int
    mnemonic: str
    operands: str


@cache
def _disassembler() -> Cs:
    disassembler = Cs(CS_ARCH_ARM64, CS_MODE_ARM)
    disassembler.skipdata = True
    return disassembler


def _disassemble(code: bytes, start: int) -> list[Instruction]:
    return list(map(Instruction._make, _disassembler().disasm_lite(code, start)))


def _last_number(instruction: Instruction) -> int:
    """Return the immediate value with which the operands end, such as a branch's target, or 0."""
    _, has_number, text = instruction.operands.rpartition("#")
    return int(text.rstrip("]!"), 0) if has_number else 0


class Arm64Sweep(Sweep):
    """A function of arm64."""

    @staticmethod
    def may_reveal_host(code: bytes) -> bool:
        return COUNTER_READ.search(code) is not None

    @staticmethod
    def slot_of_stub(code: bytes, start: int) -> int | None:
        page = None
        for instruction in _disassemble(code, start):
            if instruction.mnemonic == "adrp":
                page = _last_number(instruction)
            elif instruction.mnemonic == "ldr" and page is not None:
                return page + _last_number(instruction)
        return None

    def _decode(self) -> None:
        self._instructions = _disassemble(self._code, self._range.start)
        self._found.instructions.update(instruction.address for instruction in self._instructions)
        for index, instruction in enumerate(self._instructions):
            address, _, mnemonic, _ = instruction
            if mnemonic.startswith(("b", "cb", "tb", "ret")) or mnemonic in TRAPS:
                self._note_branch(instruction)
            elif mnemonic.startswith(EXCLUSIVE_LOADS):
                self._note_exclusive(index)
            elif mnemonic == "svc":  # The engine and the kernel step back to a system call to repeat it.
                self._unsuitable.add(address)
            elif mnemonic in PAUSES:
                self._found.pauses.add(address)
            elif mnemonic == "mrs" and COUNTER_READ.match(self._code, address - self._range.start):
                self._found.host_instructions.add(address)
            elif ATOMICS.match(mnemonic):
                self._found.around_atomics |= {address, address + WIDTH}

    def _note_branch(self, instruction: Instruction) -> None:
        address, _, mnemonic, _ = instruction
        following = address + WIDTH
        if mnemonic in ("b", "bl") or mnemonic.startswith(CONDITIONAL):
            self._note_target(address, following, _last_number(instruction))
            self._end_block(following, falls_through=mnemonic != "b")
        elif mnemonic.startswith("blr"):
            self._end_block(following, falls_through=True)
        elif mnemonic in INDIRECT_JUMPS or mnemonic in TRAPS or mnemonic.startswith("ret"):
            self._has_switch |= mnemonic in INDIRECT_JUMPS
            if mnemonic in TRAPS:
                self._unsuitable.add(address)
            if mnemonic == DATA:
                self._invalid.append(address)
            self._end_block(following, falls_through=False)

    def _note_exclusive(self, index: int) -> None:
        """Record the sequence that begins with the load-exclusive at `index` as one atomic instruction."""
        load = self._instructions[index].address
        self._found.around_atomics.add(load)
        for store in self._instructions[index : index + EXCLUSIVE_INSTRUCTIONS_MAX]:
            if store.mnemonic.startswith(EXCLUSIVE_STORES):
                after_retry = store.address + 2 * WIDTH
                self._unsuitable.update(range(load + WIDTH, after_retry, WIDTH))
                self._found.around_atomics.add(after_retry)
                return

    def _refers_to_itself(self) -> bool:
        for index, instruction in enumerate(self._instructions):
            is_literal = instruction.mnemonic.startswith(("ldr", "adr")) and LITERAL.fullmatch(instruction.operands)
            if not is_literal or instruction.mnemonic == "adrp" or _last_number(instruction) not in self._range[1:]:
                continue
            # A switch statement takes the address of one of its cases, and adds an offset from a table to it.
            following = self._instructions[index : index + 1 + SWITCH_INSTRUCTIONS_MAX]
            if instruction.mnemonic != "adr" or not any(each.mnemonic in INDIRECT_JUMPS for each in following):
                return True
        return False

    def _after_padding(self, start: int) -> int:
        for index in range((start - self._range.start) // WIDTH, len(self._instructions)):
            if self._instructions[index].mnemonic != "nop":
                return self._instructions[index].address
        return start
