"""Lists the functions of a program, and says who wrote each."""

from __future__ import annotations

import re
from bisect import bisect_right
from enum import Enum, auto
from functools import cached_property
from typing import Final

from seatrial.engine.blocks import golang
from seatrial.engine.blocks.elf import Elf, Function

# These choose their code by the CPU's model, so their blocks would make a replay depend on it. Runtimes with a JIT
# compiler copy their own code, and a breakpoint in a copy would crash them.
RUNTIME_LIBRARIES: Final = re.compile(
    r"(ld-linux|ld-musl|lib(c|m|dl|rt|pthread|resolv|gcc_s|stdc\+\+|c\+\+|c\+\+abi|unwind|crypto|ssl|gcrypt|gnutls"
    r"|nettle|gmp|sodium|jemalloc|tcmalloc|[altm]san|ubsan|coreclr|clrjit|jvm|node|v8))[-.]"
)
RUNTIME_NAMES: Final = re.compile(
    r"__([altm]san|ubsan|sanitizer|interceptor|interception)|_(avx|sse[24]|ssse3|evex|erms|fma)"
    r"|^(_start$|__restore_rt$|__aarch64_|Builtins_|JIT_)"
)
# The standard libraries of C++ and Rust, as compilers mangle their names. User code may be inlined into these.
LIBRARY_NAMES: Final = re.compile(
    r"_Z+N?K?(S[tasiod]|9__gnu_cxx)|_ZN(3std|4core|5alloc|9hashbrown|\d+_\$LT\$(std|core|alloc|hashbrown)\.\.)"
    r"|_R\w*?_(3std|4core|5alloc)"
)
RUST_TEST_HARNESS: Final = re.compile(r"_RNv(Cs\w+_4test)16test_main_static$")  # The group names its crate.
# A program that defines or imports one of these symbols runs code that is not in its file.
INTERPRETERS: Final = {
    "Py_BytesMain": "Python",
    "JLI_Launch": "Java",
    "_ZN4node5StartEiPPc": "Node.js",
    "ruby_run_node": "Ruby",
    "perl_run": "Perl",
    "enif_alloc": "Erlang",
}


class Origin(Enum):
    OWN = auto()
    DEPENDENCY = auto()
    RUNTIME = auto()


class Program:
    """The functions of an ELF file. Raises one of `elf.MALFORMED`."""

    def __init__(self, content: bytes) -> None:
        self.elf = Elf(content)
        self.go = golang.GoTable(self.elf)

    @property
    def interpreted_language(self) -> str:
        return next((INTERPRETERS[each.name] for each in self.elf.dynamic_symbols if each.name in INTERPRETERS), "")

    @cached_property
    def functions(self) -> list[Function]:
        """The program's functions, in order and without overlaps. Each is within one section of code."""
        symbols = [symbol for symbol in self.elf.symbols if symbol.is_defined_function and symbol.size]
        named = [Function(symbol.address, symbol.address + symbol.size, symbol.name) for symbol in symbols]
        # A symbol's size may include data that follows the code, so unwind information takes precedence.
        names = {entry.start: entry.name for entry in named}
        unwound = [entry._replace(name=names.get(entry.start, "")) for entry in self.elf.unwound_ranges()]
        by_start = {entry.start: entry for entry in (*named, *unwound, *self.go.functions)}
        functions: list[Function] = []
        for function in sorted(by_start.values()):
            overlaps = bool(functions) and function.start < functions[-1].end
            if not overlaps and self._is_code(function):
                functions.append(function)
        return functions

    def _is_code(self, function: Function) -> bool:
        """Return whether a range lies within one section of code, other than the stubs for imported functions."""
        section = self.elf.code_section_at(function.start)
        if section is None or section.name.startswith(".plt"):
            return False
        return function.start < function.end <= section.address + section.size

    def function_at(self, address: int) -> Function | None:
        """Return the function that contains an address, or None."""
        started_before = bisect_right(self.functions, address, key=lambda function: function.start)
        if started_before == 0:
            return None
        nearest = self.functions[started_before - 1]
        return nearest if address < nearest.end else None

    def origin_of(self, function: Function) -> Origin:
        """Classify a function as the program's own code, a dependency or a runtime, by its name and its file."""
        name = function.name
        if self._file_origin is Origin.RUNTIME or RUNTIME_NAMES.search(name):
            return Origin.RUNTIME
        if self.go.describes(function):
            if golang.is_standard(name):
                return Origin.RUNTIME
            return Origin.OWN if self.go.is_own(name) else Origin.DEPENDENCY
        is_test_harness = self._rust_test_harness is not None and self._rust_test_harness in name
        return Origin.DEPENDENCY if is_test_harness or LIBRARY_NAMES.match(name) else self._file_origin

    @cached_property
    def _rust_test_harness(self) -> str | None:
        """The mangled name of Rust's crate `test`, which differs from that of a user's crate with the same name."""
        matches = (RUST_TEST_HARNESS.match(symbol.name) for symbol in self.elf.symbols)
        return next((match[1] for match in matches if match), None)

    @cached_property
    def _file_origin(self) -> Origin:
        """The origin of those functions whose names do not show one."""
        library = self.elf.library_name
        if RUNTIME_LIBRARIES.match(library):
            return Origin.RUNTIME
        # A library without debug information is taken to be installed, not built by the user. In a Go program, the
        # functions that Go's table does not describe, such as linked C code, count as dependencies.
        is_installed_library = bool(library) and not self.elf.has_debug_information
        return Origin.DEPENDENCY if is_installed_library or self.go.functions else Origin.OWN
