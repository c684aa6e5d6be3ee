"""Finds the basic blocks of one function. `x86_64` and `arm64` decode its instructions.

Invariant: every address in the result starts an instruction that control can reach from the function's entry. A
breakpoint anywhere else could be in data, or inside an instruction.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from bisect import bisect_right
from dataclasses import dataclass, field
from typing import NamedTuple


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


class Sweep(ABC):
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
        self._decode()

    @staticmethod
    @abstractmethod
    def may_reveal_host(code: bytes) -> bool:
        """Return False if the bytes certainly hold no instruction whose result comes from the host's CPU."""

    @staticmethod
    @abstractmethod
    def slot_of_stub(code: bytes, start: int) -> int | None:
        """Return the slot through which a stub of the procedure linkage table jumps."""

    @abstractmethod
    def _decode(self) -> None:
        """Record every instruction in order."""

    @abstractmethod
    def _refers_to_itself(self) -> bool:
        """Return whether an operand points to data within the function."""

    @abstractmethod
    def _after_padding(self, start: int) -> int:
        """Return the first address from `start` on that does not hold a NOP for alignment."""

    def _note_target(self, address: int, following: int, target: int) -> None:
        """Record a direct branch, which stays within this function or calls another."""
        if target in self._range:
            self._jumps[-1].append((address, target))
            self._found.blocks.add(target)
        else:
            self._note_call(address, following, target)

    def _note_call(self, address: int, following: int, target: int) -> None:
        self._found.calls.append(Call(address, following, target))

    def _end_block(self, following: int, *, falls_through: bool) -> None:
        """Begin a basic block after a jump, call or return. It also begins a run, unless control can fall through."""
        self._found.blocks.add(following)
        if not falls_through:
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
        starts = [entry_point, *map(self._after_padding, self._run_starts[1:])]
        return [start for start in starts if start in self._range]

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
