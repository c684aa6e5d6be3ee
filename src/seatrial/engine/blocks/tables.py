"""Chooses the places of a program's breakpoints, and encodes the table that `native/holds/holds.h` describes."""

from __future__ import annotations

import re
import struct
from collections import defaultdict
from collections.abc import Iterator
from enum import IntEnum
from typing import Final

from seatrial.engine.blocks.decoding import Decoded
from seatrial.engine.blocks.disassembly import decoder_for
from seatrial.engine.blocks.elf import MALFORMED, Elf, Function
from seatrial.engine.blocks.functions import Origin, Program
from seatrial.engine.blocks.project import project_functions
from seatrial.engine.blocks.traits import Trait

HEADER: Final = struct.Struct("15sB")
ENTRY: Final = struct.Struct("<II8s")
STUB_BYTES: Final = 16
WRAPPER_BYTES_MAX: Final = 200  # A function this small that synchronizes counts as a lock operation itself.
WRAPPER_DEPTH: Final = 3
SYNCHRONIZING_NAMES: Final = re.compile(
    r"(?i:mutex|rwlock|condvar|atomic)|lock_guard|(unique|scoped|shared)_lock|condition_variable|4mpsc"
    r"|^__aarch64_(cas|swp|ld)"
    r"|^(pthread_(cond|spin)|sem|mtx|cnd)_|^(internal/)?sync\.|^runtime\.(chansend|chanrecv|closechan|select)"
)
# These functions never return, so their locks do not make a caller synchronize.
FAILING_NAMES: Final = re.compile(r"panic|abort|throw|[Uu]nwind|_fail|alloc_error")
GOROUTINE_STARTERS: Final = re.compile(
    r"(runtime\.newproc|(time|context)\.AfterFunc|sync\.\(\*WaitGroup\)\.Go|testing\.\(\*T\)\.Parallel)$"
)
PYTHON_LOCKS: Final = ("sem_trywait", "sem_post")
SELF_CHECK: Final = b"FIPS integrity test failed"  # BoringSSL and AWS-LC then compare a hash of their code in memory.
RUST_TESTS_MARK: Final = b"RUST_TEST_THREADS"


class SpareThreads(IntEnum):
    """The threads that a program has although its own code starts none."""

    NONE = 0
    OF_GO = 1
    OF_RUST_TESTS = 2  # The harness runs each test in a thread, and waits for it.


def table_of(content: bytes, *, of_command: bool = False) -> bytes:
    """Encode the places in an ELF file at which the engine may set breakpoints, as a table.

    The table of an interpreter holds only the name of its language. That of a file that cannot be parsed is empty, so
    that it runs without breakpoints.
    """
    try:
        program = Program(content)
        if language := program.interpreted_language:
            return HEADER.pack(language.encode(), SpareThreads.NONE)
        entries = []
        blocks = find_blocks(program, of_command=of_command)
        for address, traits in sorted((_python_locks(program.elf) | blocks).items()):
            offset = program.elf.offset_of(address)
            original_code = content[offset : offset + 8]
            entries.append(ENTRY.pack(offset, traits, original_code))
    except MALFORMED:
        return HEADER.pack(b"", SpareThreads.NONE)
    return HEADER.pack(b"", _spare_threads(program)) + b"".join(entries)


def _spare_threads(program: Program) -> SpareThreads:
    if program.go.functions:
        return SpareThreads.OF_GO
    return SpareThreads.OF_RUST_TESTS if RUST_TESTS_MARK in program.elf.content else SpareThreads.NONE


def find_blocks(program: Program, *, of_command: bool = False) -> dict[int, int]:
    """Return the `Trait` flags of each address that gets a breakpoint.

    In a language's runtime, only the instructions that the engine must emulate, such as cpuid, get one.

    A node of a trial is under test as a whole, wherever it was built, so the names of its functions show its own code.
    The own code of a command is that of its project, and a call into a dependency that locks counts as a lock.
    """
    # Breakpoints change the code, so they are unsafe if the loader patches it or the program verifies its hash.
    if program.elf.has_relocated_code or SELF_CHECK in program.elf.content:
        return {}
    blocks: dict[int, int] = {}
    decoded: dict[Function, Decoded] = {}
    decoder = decoder_for(program.elf)
    for function in program.functions:
        code = program.elf.code_of(function)
        is_runtime = program.origin_of(function) is Origin.RUNTIME
        if is_runtime and not decoder.may_reveal_host(code):
            continue
        disassembly = decoder(code, function.start).reachable()
        blocks |= dict.fromkeys(disassembly.host_instructions, Trait.EMULATED.value)
        if not is_runtime:
            disassembly.instructions.clear()  # They are not needed, and would take gigabytes for a large program.
            decoded[function] = disassembly
    synchronizing = synchronizing_for_own = _synchronizing_targets(program, decoded)
    if of_command:
        own = project_functions(program)
        dependencies = {function: found for function, found in decoded.items() if function not in own}
        synchronizing_for_own = _with_callers(program.elf, dependencies, synchronizing)
    else:
        own = {function for function in decoded if program.origin_of(function) is Origin.OWN}
    starters = {function.start for function in program.go.functions if GOROUTINE_STARTERS.match(function.name)}
    for function, disassembly in decoded.items():
        origin_flag = Trait.OWN_CODE.value if function in own else 0
        targets = synchronizing_for_own if function in own else synchronizing
        traits = dict.fromkeys(disassembly.blocks, origin_flag)
        traits |= dict.fromkeys(_near_sync(disassembly, targets), origin_flag | Trait.NEAR_SYNC.value)
        traits |= dict.fromkeys(disassembly.pauses, Trait.PAUSE.value)
        for call in disassembly.calls:
            if call.target in starters and call.next_address in traits:
                traits[call.next_address] |= Trait.STARTS_GOROUTINE.value
        # An emulated instruction keeps EMULATED as its only trait.
        blocks |= {address: flags for address, flags in traits.items() if address not in disassembly.host_instructions}
    return blocks


def _python_locks(elf: Elf) -> dict[int, int]:
    """Return the entries of the functions that a C library has for Python's locks."""
    symbols = elf.dynamic_symbols if elf.library_name.startswith("libc.so") else []
    addresses = [symbol.address for symbol in symbols if symbol.is_defined_function and symbol.name in PYTHON_LOCKS]
    return dict.fromkeys(addresses, Trait.PYTHON_LOCK.value)


def _near_sync(found: Decoded, synchronizing: set[int]) -> Iterator[int]:
    """Yield the addresses just before and after each atomic instruction and each call that locks or waits."""
    yield from found.around_atomics
    for call in found.calls:
        if call.target not in synchronizing:
            continue
        yield call.address
        if call.next_address in found.blocks:  # Otherwise it is not certain to be code, so it gets no breakpoint.
            yield call.next_address


def _synchronizing_targets(program: Program, decoded: dict[Function, Decoded]) -> set[int]:
    """Return the addresses of the functions, stubs and slots through which a program locks, unlocks or waits."""
    targets = _synchronizing_imports(program.elf, decoded)
    targets |= {function.start for function in program.functions if SYNCHRONIZING_NAMES.search(function.name)}
    # A small function that synchronizes is a wrapper, and counts too. Each round finds one more layer of wrappers.
    small = {function.start: found for function, found in decoded.items() if _is_small(function)}
    for _ in range(WRAPPER_DEPTH):
        targets |= {start for start, found in small.items() if any(_near_sync(found, targets))}
    return targets


def _with_callers(elf: Elf, functions: dict[Function, Decoded], synchronizing: set[int]) -> set[int]:
    """Add to some targets of calls the `functions` that reach one of them or an atomic instruction, at any depth."""
    returning = {
        function.start: found for function, found in functions.items() if not FAILING_NAMES.search(function.name)
    }
    callers = defaultdict(list)
    for start, found in returning.items():
        for call in found.calls:
            callers[call.target].append(start)
    for slot, function in elf.local_slots().items():
        callers[function].append(slot)
    targets: set[int] = set()
    pending = [*synchronizing, *(start for start, found in returning.items() if found.around_atomics)]
    while pending:
        if (target := pending.pop()) not in targets:
            targets.add(target)
            pending += callers[target]
    return targets


def _synchronizing_imports(elf: Elf, decoded: dict[Function, Decoded]) -> set[int]:
    """Return the addresses through which a program calls the imported functions that lock, unlock or wait.

    Such a call uses a slot that holds the function's address, or a stub in .plt that jumps through the slot.
    """
    targets = {slot for slot, name in elf.imports().items() if SYNCHRONIZING_NAMES.search(name)}
    called = {call.target for found in decoded.values() for call in found.calls}
    for address in called:
        section = elf.code_section_at(address)
        if section is None or not section.name.startswith(".plt"):
            continue
        stub = elf.code_of(Function(address, address + STUB_BYTES))
        if decoder_for(elf).slot_of_stub(stub, address) in targets:
            targets.add(address)
    return targets


def _is_small(function: Function) -> bool:
    return function.end - function.start <= WRAPPER_BYTES_MAX
