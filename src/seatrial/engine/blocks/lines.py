"""Turns the reached blocks of a program into the functions and lines of its own source that ran."""

from __future__ import annotations

import math
import struct
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

from seatrial.engine.blocks.disassembly import decode
from seatrial.engine.blocks.elf import Function
from seatrial.engine.blocks.functions import Origin, Program
from seatrial.engine.blocks.sources import Location, Sources
from seatrial.engine.blocks.tables import find_blocks
from seatrial.engine.coverage import ProgramCoverage

UINT64_MODULUS: Final = 2**64


class SourceFunction(NamedTuple):
    file: str
    name: str


@dataclass(slots=True)
class SourceCoverage:
    """Whether each line of each file ran, and the lines of each function. Other programs' lines can be added."""

    files: dict[str, dict[int, bool]] = field(default_factory=lambda: defaultdict(dict))
    functions: dict[SourceFunction, set[int]] = field(default_factory=lambda: defaultdict(set))

    def add_program(self, coverage: ProgramCoverage, path: Path, *, code_bytes_max: float = math.inf) -> None:
        """Add the lines of the program at `path`.

        Raises OSError, or ValueError if it is not the build that ran or has more code than the caller has time for.
        """
        sources = Sources(path)
        program = sources.program
        has_line_numbers = program.elf.has_debug_information or program.go.functions
        if not has_line_numbers:
            return
        code_bytes = sum(function.end - function.start for function in _functions_with_user_code(program))
        if code_bytes > code_bytes_max:
            raise ValueError("it is large, so it is examined only with --lcov or `seatrial report --coverage`")
        if hash_of(program.elf.content) != coverage.hash:
            raise ValueError(f"{path} has changed since the run")
        reached_blocks = set(map(program.elf.address_of, coverage.reached))
        ran_by_address = dict(_instructions(program, reached_blocks))
        for address, location in sources.locate(list(ran_by_address), as_in_gdb=False).items():
            if location.file and not location.is_foreign:
                self._add_line(location, ran_by_address[address])

    def _add_line(self, location: Location, ran: bool) -> None:
        lines = self.files[location.file]
        lines[location.line] = ran or lines.get(location.line, False)
        if location.function:
            self.functions[SourceFunction(location.file, location.function)].add(location.line)

    def has_run(self, function: SourceFunction) -> bool:
        return any(self.files[function.file][line] for line in self.functions[function])

    def never_run(self) -> list[SourceFunction]:
        """Return the functions of which no line ran, the largest first."""
        unused = [function for function in self.functions if not self.has_run(function)]
        return sorted(unused, key=lambda function: (-len(self.functions[function]), function))

    def format_lcov(self) -> Iterator[str]:
        """Yield the lines of an LCOV tracefile. Every count is 0 or 1.

        For each source file (SF), it lists the functions (FN), whether each ran (FNDA), and whether each line ran (DA).
        FNF and LF count the functions and lines, and FNH and LH count those that ran.
        """
        by_file = defaultdict(list)
        for function in sorted(self.functions):
            by_file[function.file].append(function)
        for file, lines in sorted(self.files.items()):
            yield f"SF:{file}"
            yield from (f"FN:{min(self.functions[function])},{function.name}" for function in by_file[file])
            yield from (f"FNDA:{self.has_run(function):d},{function.name}" for function in by_file[file])
            yield from (f"FNF:{len(by_file[file])}", f"FNH:{sum(map(self.has_run, by_file[file]))}")
            yield from (f"DA:{line},{ran:d}" for line, ran in sorted(lines.items()))
            yield from (f"LF:{len(lines)}", f"LH:{sum(lines.values())}", "end_of_record")


def hash_of(content: bytes) -> str:
    """Return the hash by which `native/holds/block_tables.c` identifies a file."""
    value = 0
    padded = content + bytes(-len(content) % 8)  # to a whole number of 64-bit words
    # The constants only mix the bits, and must equal those of the engine.
    for (word,) in struct.iter_unpack("<Q", padded):
        value = ((value ^ word) * 0x9E3779B97F4A7C15 + 1) % UINT64_MODULUS
        value ^= value >> 29
    return f"{(value + len(content)) % UINT64_MODULUS:016x}"


def _instructions(program: Program, reached: set[int]) -> Iterator[tuple[int, bool]]:
    """Yield each instruction that may be the user's, and whether its block was reached."""
    blocks = sorted(find_blocks(program))
    for function in _functions_with_user_code(program):
        for address in decode(program.elf, function).instructions:
            # The instruction's block is the last that starts at or before it, provided that is in the same function.
            index = bisect_right(blocks, address)
            if index and blocks[index - 1] >= function.start:
                yield address, blocks[index - 1] in reached


def _functions_with_user_code(program: Program) -> Iterable[Function]:
    """Return the functions that may hold the user's code.

    Except in Go, that includes those of dependencies, because C++ and Rust inline the user's code into them.
    """
    is_go = bool(program.go.functions)
    origins = {Origin.OWN} if is_go else {Origin.OWN, Origin.DEPENDENCY}
    return [function for function in program.functions if program.origin_of(function) in origins]
