"""Reads the file and line of an address from a program's DWARF line tables (versions 2 to 5).

addr2line 2.40 starts each sequence of a DWARF 5 table in file 0 instead of file 1, and so attributes the code of C++
headers to the file that includes them. A general library needs minutes for a large program, so this module decodes only
the tables that are asked for. The section numbers in comments are those of the DWARF 5 standard.
"""

from __future__ import annotations

import posixpath
import re
import struct
import zlib
from bisect import bisect_right
from collections.abc import Iterator, Sequence, Set
from enum import IntEnum
from functools import cached_property
from typing import Final, NamedTuple

import zstandard

from seatrial.engine.blocks.elf import Elf, Function, read_varint

SET_ADDRESS: Final = re.compile(rb"\0\x09\x02(?=(.{8}))", re.DOTALL)  # the instruction that begins a sequence
TABLES_TRIED: Final = 4  # Other bytes can look like that instruction.
SHF_COMPRESSED, COMPRESSED_WITH_ZLIB, COMPRESSION_HEADER_BYTES = 0x800, 1, 24
LONG_FORMAT: Final = 0xFFFFFFFF
END_SEQUENCE, NEW_ADDRESS = 1, 2  # extended opcodes
PATH, DIRECTORY_INDEX = 1, 2  # the fields of an entry for a file
FORM_STRING, FORM_UNSIGNED = 0x08, 0x0F
STRING_SECTIONS: Final = {0x0E: ".debug_str", 0x1F: ".debug_line_str"}  # by form
FORM_BYTES: Final = {0x0B: 1, 0x05: 2, 0x06: 4, 0x07: 8, 0x1E: 16}
# The first entry of a compilation unit in .debug_info, before DWARF 5 (7.5)
LINE_TABLE_ATTRIBUTE, DIRECTORY_ATTRIBUTE = 0x10, 0x1B
FORM_STRING_OFFSET: Final = 0x0E
INDEX_FORMS: Final = (0x1F01, 0x1F02)  # of split debug information
UNIT_FORM_BYTES: Final = FORM_BYTES | {0x01: 8, 0x0C: 1, 0x19: 0}


class _Opcode(IntEnum):
    EXTENDED, COPY, ADVANCE_PC, ADVANCE_LINE, SET_FILE = range(5)
    NEGATE_STATEMENT, CONST_ADD_PC, FIXED_ADVANCE_PC = 6, 8, 9


class Line(NamedTuple):
    """A line of source. Before DWARF 5, `file` may be relative to the directory in which it was compiled."""

    file: str
    number: int


class Lines(NamedTuple):
    """The lines of an instruction. They differ only in optimized code."""

    origin: Line  # The line that the instruction was compiled from.
    statement: Line  # The line that gdb shows: that of the last statement that begins with the instruction, if any.


class _Row(NamedTuple):
    address: int
    line: Line | None  # None ends a sequence.
    is_statement: bool = False


class _Reader:
    def __init__(self, data: bytes, at: int) -> None:
        self.data, self.at = data, at

    def integer(self, size: int, *, signed: bool = False) -> int:
        (field,) = struct.unpack_from(f"{size}s", self.data, self.at)
        self.at += size
        return int.from_bytes(field, "little", signed=signed)

    def varint(self, *, signed: bool = False) -> int:
        start = self.at
        value, self.at = read_varint(self.data, start)
        is_negative = signed and self.data[self.at - 1] & 0x40
        return value - (1 << 7 * (self.at - start)) if is_negative else value

    def string(self) -> str:
        start, end = self.at, self.data.index(0, self.at)
        self.at = end + 1
        return self.data[start:end].decode(errors="replace")

    def length(self) -> tuple[int, int]:
        """Read the length with which a unit begins. Return it, and the size of the unit's offsets."""
        length = self.integer(4)
        return (self.integer(8), 8) if length == LONG_FORMAT else (length, 4)


class _Table:
    """The line table of one compilation unit (6.2.4). It is decoded on first use."""

    def __init__(self, data: bytes, start: int, strings: dict[int, bytes]) -> None:
        self._reader, self._strings = _Reader(data, start), strings
        length, self._offset_bytes = self._reader.length()
        self._header_at = self._reader.at
        self.start, self.end = start, self._header_at + length

    def lines_at(self, address: int) -> Lines | None:
        starts, lines = self._ranges
        index = bisect_right(starts, address)
        return lines[index - 1] if index else None

    def files_within(self, start: int, end: int) -> set[str]:
        starts, lines = self._ranges
        within = lines[max(0, bisect_right(starts, start) - 1) : bisect_right(starts, end - 1)]
        return {each.origin.file for each in within if each}

    @cached_property
    def _ranges(self) -> tuple[list[int], list[Lines | None]]:
        """The sorted addresses at which the lines change, and the lines from each on."""
        ranges: dict[int, Lines | None] = {}
        statements: dict[int, Line] = {}
        for sequence in self._sequences():
            *rows, end = sequence
            if rows and rows[0].address == 0:  # The linker has discarded this code.
                continue
            for address, line, is_statement in rows:
                if line is not None and line.number and address < end.address:  # Line 0 continues the line before it.
                    if is_statement:
                        statements[address] = line
                    ranges[address] = Lines(line, statements.get(address, line))
            ranges.setdefault(end.address, None)
        starts = sorted(ranges)
        return starts, [ranges[start] for start in starts]

    @cached_property
    def files(self) -> list[str]:
        """The files in the table's header, by their numbers. This also reads the rest of the header."""
        reader = self._reader
        reader.at = self._header_at
        version = reader.integer(2)
        reader.at += 2 * (version >= 5)  # the sizes of an address and of a segment selector
        self._program_at = reader.integer(self._offset_bytes) + reader.at
        self._step = reader.integer(1)
        reader.at += version >= 4  # the operations in one instruction
        self._starts_as_statement = bool(reader.integer(1))
        self._line_base, self._line_range = reader.integer(1, signed=True), reader.integer(1)
        self._operand_counts = [0, *(reader.integer(1) for _ in range(reader.integer(1) - 1))]
        if not self._line_range:
            raise ValueError("a line table is damaged")
        return self._files() if version >= 5 else self._files_before_version_5()

    def _sequences(self) -> Iterator[list[_Row]]:
        files, reader = self.files, self._reader
        reader.at = self._program_at
        while reader.at < self.end:
            yield list(self._sequence(files))

    def _files(self) -> list[str]:
        directories = [str(entry[PATH]) for entry in self._entries()]
        directories[1:] = [posixpath.join(directories[0], directory) for directory in directories[1:]]
        files = self._entries()
        return [posixpath.join(directories[int(file.get(DIRECTORY_INDEX, 0))], str(file[PATH])) for file in files]

    def _entries(self) -> list[dict[int, int | str]]:
        reader = self._reader
        layout = [(reader.varint(), reader.varint()) for _ in range(reader.integer(1))]
        return [{field: self._value(form) for field, form in layout} for _ in range(reader.varint())]

    def _value(self, form: int) -> int | str:
        if form == FORM_STRING:
            return self._reader.string()
        if form in STRING_SECTIONS:
            return _Reader(self._strings[form], self._reader.integer(self._offset_bytes)).string()
        return self._reader.varint() if form == FORM_UNSIGNED else self._reader.integer(FORM_BYTES[form])

    def _files_before_version_5(self) -> list[str]:
        reader = self._reader
        directories, files = ["", *iter(reader.string, "")], [""]
        for name in iter(reader.string, ""):
            directory, _modified, _size = reader.varint(), reader.varint(), reader.varint()
            files.append(posixpath.join(directories[directory], name))
        return files

    def _sequence(self, files: Sequence[str]) -> Iterator[_Row]:
        """Run the table's program (6.2.5) up to the end of a sequence of instructions."""
        reader, first_special = self._reader, len(self._operand_counts)
        address, file, number, is_statement = 0, 1, 1, self._starts_as_statement
        while True:
            opcode = reader.data[reader.at]
            reader.at += 1
            if opcode >= first_special:
                steps, lines = divmod(opcode - first_special, self._line_range)
                address, number = address + steps * self._step, number + self._line_base + lines
            if opcode >= first_special or opcode == _Opcode.COPY:
                yield _Row(address, Line(files[file], number), is_statement)
            elif opcode == _Opcode.EXTENDED:
                size = reader.varint()
                kind, operand = reader.integer(1), reader.integer(size - 1)
                if kind == END_SEQUENCE:
                    yield _Row(address, None)
                    return
                address = operand if kind == NEW_ADDRESS else address
            elif opcode == _Opcode.ADVANCE_LINE:
                number += reader.varint(signed=True)
            elif opcode == _Opcode.SET_FILE:
                file = reader.varint()
            elif opcode == _Opcode.NEGATE_STATEMENT:
                is_statement = not is_statement
            else:
                address += self._advance(opcode)

    def _advance(self, opcode: int) -> int:
        """Read the operands of any other instruction, and return its change of the address."""
        if opcode == _Opcode.FIXED_ADVANCE_PC:
            return self._reader.integer(2)
        if opcode == _Opcode.CONST_ADD_PC:
            return (255 - len(self._operand_counts)) // self._line_range * self._step
        operands = [self._reader.varint() for _ in range(self._operand_counts[opcode])]
        return operands[0] * self._step if opcode == _Opcode.ADVANCE_PC else 0


class LineTables:
    """The line tables of a program. Raises one of `elf.MALFORMED`."""

    def __init__(self, elf: Elf) -> None:
        self._elf = elf
        self._tables: list[_Table] = []
        data = _content_of(elf, ".debug_line")
        strings = {form: _content_of(elf, name) for form, name in STRING_SECTIONS.items()}
        self._tables_at: dict[int, list[_Table]] = {}  # by the addresses at which their sequences begin
        start = 0
        while start < len(data):
            table = _Table(data, start, strings)
            for address in SET_ADDRESS.findall(data, start, table.end):
                self._tables_at.setdefault(int.from_bytes(address, "little"), []).append(table)
            self._tables.append(table)
            start = table.end
        self._starts = sorted(self._tables_at)

    def lines_at(self, address: int) -> Lines | None:
        return next(filter(None, (table.lines_at(address) for table in self._tables_near(address))), None)

    def _tables_near(self, address: int) -> Iterator[_Table]:
        index = bisect_right(self._starts, address)
        for start in reversed(self._starts[max(0, index - TABLES_TRIED) : index]):
            yield from self._tables_at[start]

    @property
    def files(self) -> set[str]:
        """The paths of all source files, each with the directory in which it was compiled."""
        return {path for paths in self._paths.values() for path in paths.values()}

    def has_line_from(self, function: Function, files: Set[str]) -> bool | None:
        """Return whether a function has a line from one of some `files`, or None if it has no lines."""
        # Where each function begins a sequence, as in Rust, this spares the decoding of most tables.
        tables = self._tables_at.get(function.start)
        if tables and all(files.isdisjoint(self._paths[table].values()) for table in tables):
            return False
        for table in self._tables_near(function.start):
            if table.lines_at(function.start):
                within = table.files_within(function.start, function.end)
                return any(self._paths[table][file] in files for file in within if file)
        return None

    @cached_property
    def _paths(self) -> dict[_Table, dict[str, str]]:
        """For each table, the whole path of each file."""
        directories = dict(_compilation_directories(self._elf))
        return {
            table: {file: posixpath.join(directories.get(table.start, ""), file) for file in table.files if file}
            for table in self._tables
        }


def _compilation_directories(elf: Elf) -> Iterator[tuple[int, str]]:
    """Yield the position of each line table before DWARF 5, with the directory that its paths are relative to."""
    units, layouts, strings = (_content_of(elf, name) for name in (".debug_info", ".debug_abbrev", ".debug_str"))
    reader = _Reader(units, 0)
    while reader.at < len(units):
        length, offset_bytes = reader.length()
        end = reader.at + length
        if reader.integer(2) < 5:
            layout = _Reader(layouts, reader.integer(offset_bytes))
            reader.integer(1)  # the size of an address
            values = dict(_attributes(reader, layout, offset_bytes, strings))
            if LINE_TABLE_ATTRIBUTE in values:
                yield int(values[LINE_TABLE_ATTRIBUTE]), str(values.get(DIRECTORY_ATTRIBUTE, ""))
        reader.at = end


def _attributes(entry: _Reader, layout: _Reader, offset_bytes: int, strings: bytes) -> Iterator[tuple[int, int | str]]:
    """Yield the attributes of an entry in .debug_info. Forms that are not listed have the size of an offset."""
    wanted, code = entry.varint(), None
    while code != wanted:
        code, _tag, _has_children = layout.varint(), layout.varint(), layout.integer(1)
        forms = list(iter(lambda: (layout.varint(), layout.varint()), (0, 0)))
    for attribute, form in forms:
        if form == FORM_STRING:
            yield attribute, entry.string()
        elif form == FORM_STRING_OFFSET:
            yield attribute, _Reader(strings, entry.integer(offset_bytes)).string()
        elif form in (FORM_UNSIGNED, *INDEX_FORMS):
            yield attribute, entry.varint()
        else:
            yield attribute, entry.integer(UNIT_FORM_BYTES.get(form, offset_bytes))


def _content_of(elf: Elf, name: str) -> bytes:
    """Return the content of a section, which may be compressed or missing."""
    section = elf.section(name)
    data = elf.data_of(section)
    if section is None or not section.flags & SHF_COMPRESSED:
        return data
    decompress = zlib.decompress if data[0] == COMPRESSED_WITH_ZLIB else _decompress_zstd
    try:
        return decompress(data[COMPRESSION_HEADER_BYTES:])
    except (zlib.error, zstandard.ZstdError) as error:
        raise ValueError(f"the section {name} is damaged: {error}") from error


def _decompress_zstd(data: bytes) -> bytes:
    return zstandard.ZstdDecompressor().stream_reader(data, read_across_frames=True).readall()
