"""Reads and changes the system call and the signal mask of a thread that is stopped under ptrace, on x86-64.

The seccomp supervisor imports this module, so it uses only the standard library. Each request raises OSError.
"""

from __future__ import annotations

import ctypes
import errno
import signal
import struct
from typing import Final, NamedTuple

from seatrial.harness.environments.local.linux.host import call_libc

POKE_REGISTER, CONTINUE, GET_REGISTERS, SET_REGISTERS, DETACH, UNTIL_CALL = 6, 7, 12, 13, 17, 24
SEIZE, INTERRUPT, LISTEN, GET_MASK, SET_MASK = 0x4206, 0x4207, 0x4208, 0x420A, 0x420B
MARK_CALLS: Final = 1  # With this option, a thread that enters or leaves a call stops with `AT_A_CALL`.
AT_A_CALL: Final = signal.SIGTRAP | 0x80
# The fields of `struct user_regs_struct` that describe a system call: r10, r9, r8, rax, rdx, rsi, rdi and orig_rax.
CALL_REGISTERS: Final = struct.Struct("<56x3Qq8x3Qq88x")
RESULT_OFFSET: Final = 80  # that of rax
ERESTARTSYS: Final = 512  # Linux repeats the call unless a handler without SA_RESTART runs.
ERESTARTNOINTR: Final = 513  # Linux always repeats the call.
ERESTARTNOHAND: Final = 514  # Linux repeats the call unless any handler runs.
CLOSE, CONNECT = 3, 42  # These calls have taken effect even if they fail with EINTR.


class StoppedCall(NamedTuple):
    number: int  # negative if the thread is not in a call
    arguments: list[int]
    result: int  # -ENOSYS at its entry

    @classmethod
    def from_registers(cls, registers: bytes) -> StoppedCall:
        fourth, sixth, fifth, result, third, second, first, number = CALL_REGISTERS.unpack(registers)
        return cls(number, [first, second, third, fourth, fifth, sixth], result)

    @property
    def is_interrupted_wait(self) -> bool:
        """Whether it has failed with EINTR and had no effect. Some waits do that even if no handler runs."""
        return self.result == -errno.EINTR and self.number >= 0 and self.number not in (CLOSE, CONNECT)


def trace(request: int, thread: int, address: int = 0, data: int = 0) -> None:
    call_libc("ptrace", request, thread, address, data)


def call_of(thread: int) -> StoppedCall:
    registers = ctypes.create_string_buffer(CALL_REGISTERS.size)
    trace(GET_REGISTERS, thread, 0, ctypes.addressof(registers))
    return StoppedCall.from_registers(registers.raw)


def set_result(thread: int, result: int) -> None:
    trace(POKE_REGISTER, thread, RESULT_OFFSET, result)


def mask_of(thread: int) -> int:
    mask = ctypes.c_uint64()
    trace(GET_MASK, thread, ctypes.sizeof(mask), ctypes.addressof(mask))
    return mask.value


def set_mask(thread: int, signals: int) -> None:
    mask = ctypes.c_uint64(signals)
    trace(SET_MASK, thread, ctypes.sizeof(mask), ctypes.addressof(mask))
