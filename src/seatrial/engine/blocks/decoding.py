"""Disassembles one function.

Invariant: every address in the result starts an instruction that control can reach from the function's entry. A
breakpoint anywhere else could be in data, or inside an instruction.
"""

from __future__ import annotations

from bisect import bisect_right
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from iced_x86 import Decoder, FlowControl, Instruction, Mnemonic, OpKind

BITNESS: Final = 64  # x86-64
PADDING_BYTES_MAX: Final = 64
HOST_INSTRUCTIONS: Final = frozenset({Mnemonic.CPUID, Mnemonic.RDRAND, Mnemonic.RDSEED})
# The engine and the kernel step back to a system call to repeat it. The others are never executed, or trap anyway.
UNSUITABLE: Final = frozenset({Mnemonic.SYSCALL, Mnemonic.INT3, Mnemonic.UD2, Mnemonic.HLT})
CALLS: Final = frozenset({FlowControl.CALL, FlowControl.INDIRECT_CALL})
FALLS_THROUGH: Final = frozenset({FlowControl.CONDITIONAL_BRANCH, *CALLS})
NOTABLE: Final = frozenset({Mnemonic.XCHG, Mnemonic.HLT, Mnemonic.PAUSE, *HOST_INSTRUCTIONS})


class Call(NamedTuple):
    """A call, or a jump to another function. The target is a function, or the slot that holds its address."""

    address: int
    next_address: int
    target: int


@dataclass(slots=True)
class Decoded:
    """The notable addresses of a function.

    Attributes:
        blocks: The first instruction of each basic block. A call ends a block.
        around_atomics: Each atomic instruction, and the instruction after it.
        host_instructions: Those whose results come from the host's CPU.
        pauses: The hints that a loop is waiting for another thread.
        instructions: All those that can take a breakpoint.
    """

    blocks: set[int] = field(default_factory=set)
    around_atomics: set[int] = field(default_factory=set)
    host_instructions: set[int] = field(default_factory=set)
    pauses: set[int] = field(default_factory=set)
    calls: list[Call] = field(default_factory=list)
    instructions: set[int] = field(default_factory=set)


def decode(code: bytes, start: int) -> Decoded:
    """Disassemble the function at address `start`, and return its blocks, calls and atomic instructions.

    The result is empty if the decoding is in doubt, because a misplaced breakpoint would corrupt the program.
    """
    return _Sweep(code, start).reachable()


def slot_of_stub(code: bytes, start: int) -> int | None:
    """Return the slot through which a stub of the procedure linkage table jumps."""
    for instruction in Decoder(BITNESS, code, ip=start):
        # The first instruction that transfers control is the stub's jump.
        if instruction.flow_control != FlowControl.NEXT:
            return instruction.ip_rel_memory_address if instruction.is_ip_rel_memory_operand else None
    return None


class _Sweep:
    """Decodes a function from start to end. It consists of runs, each of which ends in a return or a jump."""

    def __init__(self, code: bytes, start: int) -> None:
        """Decode every instruction of the function `code`, which is at the address `start`."""
        self._range = range(start, start + len(code))
        self._found = Decoded(blocks={start})
        self._run_starts = [start]  # A run is a stretch of code that ends in an unconditional jump or a return.
        self._jumps: list[list[tuple[int, int]]] = [[]]  # for each run, the source and target of each of its jumps
        self._unsuitable: set[int] = set()  # the addresses of instructions that cannot take a breakpoint
        self._invalid: list[int] = []  # the addresses of bytes that do not decode
        self._has_switch = False  # whether the function jumps to a computed address
        self._code = code
        add_instruction = self._found.instructions.add
        for instruction in Decoder(BITNESS, code, ip=start):
            add_instruction(instruction.ip)
            if instruction.flow_control != FlowControl.NEXT:
                self._note_transfer(instruction)
            elif instruction.has_lock_prefix or instruction.mnemonic in NOTABLE:
                self._note_special(instruction)

    def _note_special(self, instruction: Instruction) -> None:
        """Record an instruction that depends on the host's CPU, a pause, a halt, or an atomic access to memory."""
        if instruction.mnemonic in HOST_INSTRUCTIONS:
            self._found.host_instructions.add(instruction.ip)
        elif instruction.mnemonic == Mnemonic.PAUSE:
            self._found.pauses.add(instruction.ip)
        elif instruction.mnemonic == Mnemonic.HLT:
            self._note_transfer(instruction)
        elif OpKind.MEMORY in (instruction.op0_kind, instruction.op1_kind):
            self._found.around_atomics |= {instruction.ip, instruction.next_ip}

    def _note_transfer(self, instruction: Instruction) -> None:
        """Record a jump, call or return.

        The next instruction begins a basic block. It also begins a new run (a stretch of code that ends in a jump or a
        return) unless control can fall through to it.
        """
        address, following, flow = instruction.ip, instruction.next_ip, instruction.flow_control
        target = instruction.near_branch_target
        if instruction.mnemonic in UNSUITABLE:
            self._unsuitable.add(address)
        if instruction.is_invalid:
            self._invalid.append(address)
        if target in self._range:  # a direct branch within this function
            self._jumps[-1].append((address, target))
            self._found.blocks.add(target)
        elif target:  # a direct branch to another function (`target` is 0 if the branch is not direct)
            self._found.calls.append(Call(address, following, target))
        elif instruction.is_ip_rel_memory_operand:  # a branch through a slot that holds the address
            self._found.calls.append(Call(address, following, instruction.ip_rel_memory_address))
        elif flow == FlowControl.INDIRECT_BRANCH:  # a jump to a computed address
            self._has_switch = True
        self._found.blocks.add(following)
        if flow not in FALLS_THROUGH:
            self._run_starts.append(following)
            self._jumps.append([])

    def _run_of(self, address: int) -> int:
        return bisect_right(self._run_starts, address) - 1

    def _roots(self) -> list[int]:
        """Return the addresses at which the search for reachable code begins. Usually that is only the entry point.

        A switch statement jumps to computed addresses, which are unknown. Any code that follows a jump or a return (a
        run) may then be a target, so each run is a root, unless some runs may be data.
        """
        entry_point = self._range.start
        if not self._has_switch:
            return [entry_point]
        # An invalid instruction, or a memory operand that points into the function, is a sign of data among the code.
        may_contain_data = self._invalid or self._refers_to_itself()
        if may_contain_data:
            return [entry_point]
        return [start for start in map(self._after_padding, self._run_starts) if start in self._range]

    def _refers_to_itself(self) -> bool:
        for instruction in Decoder(BITNESS, self._code, ip=self._range.start):
            if instruction.is_ip_rel_memory_operand and instruction.ip_rel_memory_address in self._range[1:]:
                return True
        return False

    def _after_padding(self, start: int) -> int:
        """Return the first address from `start` on that does not hold a NOP for alignment."""
        if start == self._range.start:
            return start
        next_bytes = self._code[start - self._range.start :][:PADDING_BYTES_MAX]  # Longer padding is not skipped.
        for instruction in Decoder(BITNESS, next_bytes, ip=start):
            if instruction.mnemonic != Mnemonic.NOP:
                return instruction.ip
        return start

    def _entries(self, roots: list[int]) -> dict[int, int] | None:
        """Follow the jumps from the `roots`, and return the first reachable address of each run, by the run's index.

        A run is a stretch of code that ends in a jump or a return. Unreachable runs are omitted. Return None if a jump
        leads into the middle of an instruction.
        """
        entries: dict[int, int] = {}
        pending = list(roots)
        while pending:
            address = pending.pop()
            if address not in self._found.instructions:
                return None
            run = self._run_of(address)
            known_entry = entries.get(run, self._range.stop)
            if address < known_entry:
                entries[run] = address
                # Follow the jumps in the newly reached part of the run. Those from `known_entry` on are done.
                pending += [target for source, target in self._jumps[run] if address <= source < known_entry]
        return entries

    def reachable(self) -> Decoded:
        """Return the addresses that control can reach and that can take a breakpoint.

        The result is empty if a reachable instruction is invalid, or if a jump leads into the middle of one.
        """
        found, roots = self._found, self._roots()
        entries = self._entries(roots)
        if entries is None:
            return Decoded()
        ends = [*self._run_starts[1:], self._range.stop]
        reached: set[int] = set()
        for run, entry in entries.items():
            reached.update(range(entry, ends[run]))
        if reached.intersection(self._invalid):
            return Decoded()
        suitable = (found.instructions & reached) - self._unsuitable
        return Decoded(
            blocks=found.blocks.union(roots) & suitable,
            around_atomics=found.around_atomics & suitable,
            host_instructions=found.host_instructions & suitable,
            pauses=found.pauses & suitable,
            calls=[call for call in found.calls if call.address in suitable],
            instructions=suitable,
        )
