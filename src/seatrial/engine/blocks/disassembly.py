"""Chooses the decoder for a program's architecture. A host has only the library for its own installed."""

from __future__ import annotations

from seatrial.engine.blocks.decoding import Decoded, Sweep
from seatrial.engine.blocks.elf import EM_AARCH64, Elf, Function


def decoder_for(elf: Elf) -> type[Sweep]:
    """Return the class that decodes the file's functions. Raises ImportError."""
    if elf.machine == EM_AARCH64:
        from seatrial.engine.blocks.arm64 import Arm64Sweep

        return Arm64Sweep
    from seatrial.engine.blocks.x86_64 import X86Sweep

    return X86Sweep


def decode(elf: Elf, function: Function) -> Decoded:
    """Disassemble a function, and return its blocks, calls and atomic instructions.

    The result is empty if the decoding is in doubt, because a misplaced breakpoint would corrupt the program.
    """
    return decoder_for(elf)(elf.code_of(function), function.start).reachable()
