"""Decodes the instructions of x86-64."""

from __future__ import annotations

import re
from typing import Final

from iced_x86 import Decoder, FlowControl, Instruction, Mnemonic, OpKind

from seatrial.engine.blocks.decoding import Sweep

BITNESS: Final = 64
PADDING_BYTES_MAX: Final = 64
HOST_INSTRUCTIONS: Final = frozenset({Mnemonic.CPUID, Mnemonic.RDRAND, Mnemonic.RDSEED})
HOST_OPCODES: Final = re.compile(rb"\x0f(\xa2|\xc7[\xf0-\xff])")  # their encodings
# The engine and the kernel step back to a system call to repeat it. The others are never executed, or trap anyway.
UNSUITABLE: Final = frozenset({Mnemonic.SYSCALL, Mnemonic.INT3, Mnemonic.UD2, Mnemonic.HLT})
FALLS_THROUGH: Final = frozenset({FlowControl.CONDITIONAL_BRANCH, FlowControl.CALL, FlowControl.INDIRECT_CALL})
NOTABLE: Final = frozenset({Mnemonic.XCHG, Mnemonic.HLT, Mnemonic.PAUSE, *HOST_INSTRUCTIONS})


class X86Sweep(Sweep):
    """A function of x86-64."""

    @staticmethod
    def may_reveal_host(code: bytes) -> bool:
        return HOST_OPCODES.search(code) is not None

    @staticmethod
    def slot_of_stub(code: bytes, start: int) -> int | None:
        for instruction in Decoder(BITNESS, code, ip=start):
            # The first instruction that transfers control is the stub's jump.
            if instruction.flow_control != FlowControl.NEXT:
                return instruction.ip_rel_memory_address if instruction.is_ip_rel_memory_operand else None
        return None

    def _decode(self) -> None:
        add_instruction = self._found.instructions.add
        for instruction in Decoder(BITNESS, self._code, ip=self._range.start):
            add_instruction(instruction.ip)
            if instruction.flow_control != FlowControl.NEXT:
                self._note_branch(instruction)
            elif instruction.has_lock_prefix or instruction.mnemonic in NOTABLE:
                self._note_special(instruction)

    def _note_special(self, instruction: Instruction) -> None:
        """Record an instruction that depends on the host's CPU, a pause, a halt, or an atomic access to memory."""
        if instruction.mnemonic in HOST_INSTRUCTIONS:
            self._found.host_instructions.add(instruction.ip)
        elif instruction.mnemonic == Mnemonic.PAUSE:
            self._found.pauses.add(instruction.ip)
        elif instruction.mnemonic == Mnemonic.HLT:
            self._note_branch(instruction)
        elif OpKind.MEMORY in (instruction.op0_kind, instruction.op1_kind):
            self._found.around_atomics |= {instruction.ip, instruction.next_ip}

    def _note_branch(self, instruction: Instruction) -> None:
        address, following, flow = instruction.ip, instruction.next_ip, instruction.flow_control
        if instruction.mnemonic in UNSUITABLE:
            self._unsuitable.add(address)
        if instruction.is_invalid:
            self._invalid.append(address)
        if target := instruction.near_branch_target:  # It is 0 if the branch is not direct.
            self._note_target(address, following, target)
        elif instruction.is_ip_rel_memory_operand:  # a branch through a slot that holds the address
            self._note_call(address, following, instruction.ip_rel_memory_address)
        elif flow == FlowControl.INDIRECT_BRANCH:
            self._has_switch = True
        self._end_block(following, falls_through=flow in FALLS_THROUGH)

    def _refers_to_itself(self) -> bool:
        for instruction in Decoder(BITNESS, self._code, ip=self._range.start):
            if instruction.is_ip_rel_memory_operand and instruction.ip_rel_memory_address in self._range[1:]:
                return True
        return False

    def _after_padding(self, start: int) -> int:
        next_bytes = self._code[start - self._range.start :][:PADDING_BYTES_MAX]  # Longer padding is not skipped.
        for instruction in Decoder(BITNESS, next_bytes, ip=start):
            if instruction.mnemonic != Mnemonic.NOP:
                return instruction.ip
        return start
