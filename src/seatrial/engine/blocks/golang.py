"""Reads the table of functions and lines that every Go program has, even a stripped one. See Go's `debug/gosym`."""

from __future__ import annotations

import re
import struct
from collections.abc import Iterator
from functools import cached_property
from itertools import pairwise
from typing import Final, NamedTuple

from seatrial.engine.blocks.elf import Elf, Function, read_varint

MAGIC_1_16, MAGIC_1_18, MAGIC_1_20 = 0xFFFFFFFA, 0xFFFFFFF0, 0xFFFFFFF1
UNIT_OF_SIZES_AT: Final = 6  # This byte of the header is the size of the shortest instruction.
FIRST_ADDRESS_IN_MODULE: Final = 160  # The offset of `minpc` in `runtime.moduledata`.
# From Go 1.20 to 1.26, `gofunc` is this word of it. Since Go 1.26, the end of the table of functions follows `gofunc`.
FUNCTION_DATA_WORD: Final = 40
MODULE: Final = struct.Struct("<56Q")
# After 8 bytes, a header has the numbers of functions and files, and the offsets of five tables. Since Go 1.18, the
# base of the functions' addresses precedes these offsets.
HEADER_1_16: Final = struct.Struct("<8x7Q")
HEADER_1_18: Final = struct.Struct("<8x8Q")
RECORD: Final = struct.Struct("<I12xII4xI")  # the fields of `_Record`, with padding for the others in `runtime._func`
# Since Go 1.20, a record ends with two arrays: the offsets of its tables by address, and those of its further data.
ARRAY_LENGTHS: Final = struct.Struct("<28xI11xB")
INLINE_INDEX_TABLE, INLINE_TREE_DATA, NO_DATA = 2, 3, 0xFFFFFFFF
INLINED_CALL: Final = struct.Struct("<8xi4x")  # `parentPc` of `runtime.inlinedCall`
STANDARD_PACKAGES: Final = re.compile(
    r"(archive|bufio|bytes|cmp|compress|container|context|crypto|database|debug|embed|encoding|errors|expvar|flag|fmt"
    r"|go|hash|html|image|index|internal|io|iter|log|maps|math|mime|net|os|path|plugin|reflect|regexp|runtime|slices"
    r"|sort|strconv|strings|sync|syscall|testing|text|time|type|unicode|unique|vendor|weak)(/|:|\.[^/]*$|\.[^/]*\[)"
)
NAMED_FILES: Final = "command-line-arguments"  # the package of the files in `go test FILE...`
MAIN_MODULE: Final = re.compile(rb"path\t[^\n\0]+\nmod\t(?P<path>[^\t\n\0]+)\t")


class Span(NamedTuple):
    """A range of code that belongs to one line."""

    start: int
    end: int
    file: str
    line: int


class _Record(NamedTuple):
    """The start of `runtime._func`. Each field is an offset into one of the tables."""

    name: int
    files: int
    lines: int
    unit: int


def is_standard(name: str) -> bool:
    """Return whether a function belongs to Go's runtime or standard library. Those in assembly may have no package."""
    return "." not in name or STANDARD_PACKAGES.match(name) is not None


class GoTable:
    """The `pclntab` of Go 1.16 or later. `functions` is empty if the program has none."""

    def __init__(self, elf: Elf) -> None:
        self._elf = elf
        self._data = elf.data_of(elf.section(".gopclntab") or elf.section(".data.rel.ro.gopclntab"))
        self._records: dict[int, _Record] = {}
        self._record_offsets: dict[int, int] = {}
        self.functions: list[Function] = []
        magic = int.from_bytes(self._data[:4], "little")  # It identifies the version of the format.
        if magic == MAGIC_1_16:  # Addresses are absolute, and have 64 bits.
            function_count, _file_count, *table_offsets = HEADER_1_16.unpack_from(self._data)
            self._read_functions(function_count, table_offsets, base=0, word_format="Q")
        elif magic in (MAGIC_1_18, MAGIC_1_20):  # Addresses are 32-bit offsets from a base.
            function_count, _file_count, base_in_header, *table_offsets = HEADER_1_18.unpack_from(self._data)
            if base := base_in_header or self._find_base():
                self._read_functions(function_count, table_offsets, base=base, word_format="I")

    def _find_base(self) -> int:
        """Return the address of the first function, which the table's header lacks since Go 1.26, or 0."""
        if module := self._elf.data_of(self._elf.section(".go.module")):
            first = int.from_bytes(module[FIRST_ADDRESS_IN_MODULE:][:8], "little")
            if self._elf.code_section_at(first):
                return first
        return next((symbol.address for symbol in self._elf.symbols if symbol.name == "runtime.text"), 0)

    def _read_functions(self, count: int, table_offsets: list[int], *, base: int, word_format: str) -> None:
        """Read the address range, the name and the record of each function from the index of functions.

        Each entry of the index is two words, whose struct format is `word_format`: the function's start relative to
        `base`, and the offset of its record relative to the index.
        """
        names_at, self._units, self._file_names, self._values, index_at = table_offsets
        word_size = struct.calcsize(word_format)
        for number in range(count):
            entry_at = index_at + 2 * word_size * number
            # The third word is the start of the next function, and therefore the end of this one.
            start, record_offset, end = struct.unpack_from(f"<3{word_format}", self._data, entry_at)
            fields_at = index_at + record_offset + word_size  # Skip the record's first word, which repeats the start.
            record = _Record(*RECORD.unpack_from(self._data, fields_at))
            self._records[base + start] = record
            self._record_offsets[base + start] = index_at + record_offset
            self.functions.append(Function(base + start, base + end, self._string_at(names_at + record.name)))

    def _string_at(self, offset: int) -> str:
        return self._data[offset : self._data.index(0, offset)].decode(errors="replace")

    def describes(self, function: Function) -> bool:
        return function.start in self._records

    def is_own(self, name: str) -> bool:
        """Return whether a function is in the main package, or in the project of the main module."""
        return name.startswith(self._own_prefixes)

    @cached_property
    def _own_prefixes(self) -> tuple[str, ...]:
        """The beginnings of the names of the functions in the main package and in the main module's project."""
        main_module = MAIN_MODULE.search(self._elf.content)
        project = _project_of(main_module["path"].decode(errors="replace")) if main_module else "main"
        return "main.", NAMED_FILES, f"{project}.", f"{project}/"

    def spans(self, function: Function) -> Iterator[Span]:
        """Yield each range of a function's code that belongs to one line of one file."""
        record = self._records[function.start]
        # One table maps ranges of code to files, and another to lines. A span ends where either range ends.
        files = self._values_by_range(record.files, function.start)
        start = file_end = function.start
        for line_end, line in self._values_by_range(record.lines, function.start):
            while start < line_end:
                if start >= file_end:
                    file_end, file_number = next(files, (function.end, 0))
                    # The file's number counts within its compilation unit, in a table of 4-byte offsets of names.
                    (name_offset,) = struct.unpack_from("<I", self._data, self._units + 4 * (record.unit + file_number))
                    file = self._string_at(self._file_names + name_offset)
                end = min(line_end, file_end)
                yield Span(start, end, file, line)
                start = end

    def inlining_calls(self, function: Function, address: int) -> list[int]:
        """Return the address of each call through which some code was inlined, the innermost first.

        The list is also empty if the program is older than Go 1.20, or its data cannot be found.
        """
        if not self._function_data:
            return []
        record_at = self._record_offsets[function.start]
        table_count, data_count = ARRAY_LENGTHS.unpack_from(self._data, record_at)
        offsets = struct.unpack_from(f"<{table_count + data_count}I", self._data, record_at + ARRAY_LENGTHS.size)
        tables, data = offsets[:table_count], offsets[table_count:]
        if table_count <= INLINE_INDEX_TABLE or data_count <= INLINE_TREE_DATA or data[INLINE_TREE_DATA] == NO_DATA:
            return []
        indexes = list(self._values_by_range(tables[INLINE_INDEX_TABLE], function.start))
        tree_at = self._function_data + data[INLINE_TREE_DATA]
        calls: list[int] = []
        while (index := next((index for end, index in indexes if address < end), -1)) >= 0:
            entry = self._elf.data_at(tree_at + index * INLINED_CALL.size, INLINED_CALL.size)
            (distance,) = INLINED_CALL.unpack(entry)
            address = function.start + distance
            if address in calls or not function.start <= address < function.end:
                return []
            calls.append(address)
        return calls

    @cached_property
    def _function_data(self) -> int:
        """The address from which the offsets of the functions' further data count, or 0."""
        table = self._elf.section(".gopclntab")
        if table is None or int.from_bytes(self._data[:4], "little") != MAGIC_1_20:
            return 0
        variables = self._elf.data_of(self._elf.section(".go.module") or self._elf.section(".noptrdata"))
        module_at = variables.find(table.address.to_bytes(8, "little"))  # `runtime.moduledata` starts with this.
        if module_at < 0:
            return 0
        words: tuple[int, ...] = MODULE.unpack_from(variables, module_at)[FUNCTION_DATA_WORD:]
        table_end = table.address + table.size
        return next((word for word, following in pairwise(words) if following == table_end), words[0])

    def _values_by_range(self, table_offset: int, function_start: int) -> Iterator[tuple[int, int]]:
        """Decode a table that gives a value, such as a line number, to each range of a function's code.

        Yield the end address and the value of each range. A `table_offset` of 0 means that there is no table. Each
        entry is two varints: the change of the value, and the size of the range.
        """
        if not table_offset:
            return
        at = self._values + table_offset
        address = function_start
        value = -1  # Go defines the first change relative to this.
        while True:
            change, at = read_varint(self._data, at)
            if not change and address != function_start:  # A change of 0 ends the table, except in the first entry.
                return
            size, at = read_varint(self._data, at)
            value += ~(change >> 1) if change & 1 else change >> 1  # zigzag encoding: the lowest bit is the sign
            address += size * self._data[UNIT_OF_SIZES_AT]
            yield address, value


def _project_of(module_path: str) -> str:
    """Return the first two parts of a module's path, such as "go.etcd.io/etcd" for "go.etcd.io/etcd/server/v3"."""
    parts = module_path.split("/")
    return "/".join(parts[:2])
