"""Reads the parts of an ELF file that say where its functions are.

A general library needs tens of seconds for the symbols and unwind tables of a large program.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from functools import cached_property
from typing import Final, NamedTuple

IDENTITY: Final = b"\x7fELF\x02\x01"  # 64 bits, little-endian
HEADER: Final = struct.Struct("<18xH20xQ10xHHH")
SECTION: Final = struct.Struct("<IIQQQQI20x")
SYMBOL: Final = struct.Struct("<IBxHQQ")
RELOCATION: Final = struct.Struct("<QIIq")
DYNAMIC_ENTRY: Final = struct.Struct("<qQ")
EM_X86_64, EM_AARCH64 = 62, 183
SHT_RELA, SHT_NOBITS = 4, 8
SHF_ALLOC, SHF_EXECINSTR = 2, 4
STT_FUNC: Final = 2
DT_SONAME, DT_TEXTREL = 14, 22
SLOT_RELOCATIONS: Final = {EM_X86_64: (6, 7), EM_AARCH64: (1025, 1026)}  # GLOB_DAT and JUMP_SLOT of each machine
RELATIVE_RELOCATIONS: Final = {EM_X86_64: 8, EM_AARCH64: 1027}
SHN_UNDEF: Final = 0  # the section of a symbol that another file defines
SYMBOL_TYPE_MASK: Final = 0xF
# The encodings of pointers in .eh_frame. The low half of the byte gives the format.
POINTER_FORMAT_MASK: Final = 0xF
POINTER_FORMATS: Final = {0x00: "Q", 0x03: "I", 0x04: "Q", 0x0B: "i", 0x0C: "q"}
PC_RELATIVE: Final = 0x10
# What reading a damaged file raises.
MALFORMED: Final = (ValueError, LookupError, struct.error)


class Section(NamedTuple):
    name: str
    type: int
    flags: int
    address: int
    offset: int
    size: int
    link: int


class Symbol(NamedTuple):
    name: str
    address: int
    size: int
    is_defined_function: bool


class Function(NamedTuple):
    """A range of code. A stripped program has no names."""

    start: int
    end: int
    name: str = ""


class Elf:
    """A program or a shared library. Raises one of `MALFORMED` if the content is neither."""

    def __init__(self, content: bytes) -> None:
        machine, headers_offset, entry_size, count, names_index = HEADER.unpack_from(content)
        if not content.startswith(IDENTITY) or machine not in SLOT_RELOCATIONS:
            raise ValueError("it is not an ELF file for x86-64 or arm64")
        self.machine: int = machine
        self.content = content
        headers = [SECTION.unpack_from(content, headers_offset + index * entry_size) for index in range(count)]
        # A header begins with the position of its name, in a section that holds the names of all sections.
        _, *name_table_fields = headers[names_index]
        names_offset = Section("", *name_table_fields).offset
        self.sections = [Section(self.string_at(names_offset + name_at), *fields) for name_at, *fields in headers]
        self.code_sections = [
            section for section in self.sections if section.flags & SHF_EXECINSTR and section.type != SHT_NOBITS
        ]

    def string_at(self, offset: int) -> str:
        return self.content[offset : self.content.index(0, offset)].decode(errors="replace")

    def section(self, name: str) -> Section | None:
        return next((each for each in self.sections if each.name == name), None)

    def data_of(self, section: Section | None) -> bytes:
        if section is None or section.type == SHT_NOBITS:
            return b""
        return self.content[section.offset : section.offset + section.size]

    def code_section_at(self, address: int) -> Section | None:
        return next((each for each in self.code_sections if 0 <= address - each.address < each.size), None)

    def offset_of(self, address: int) -> int:
        """Return the position of an instruction in the file."""
        section = self.code_section_at(address)
        if section is None:
            raise ValueError(f"there is no code at {address:#x}")
        return section.offset + address - section.address

    def data_at(self, address: int, size: int) -> bytes:
        """Return the constant data at an address, or b"" if the file has none there."""
        for section in self.sections:
            if section.address and section.type != SHT_NOBITS and 0 <= address - section.address < section.size:
                offset = section.offset + address - section.address
                return self.content[offset : offset + size]
        return b""

    def address_of(self, offset: int) -> int:
        """Return the address of the instruction at a position in the file, as symbols and debuggers give it."""
        for section in self.code_sections:
            if 0 <= offset - section.offset < section.size:
                return section.address + offset - section.offset
        raise ValueError(f"there is no code at the offset {offset:#x}")

    def code_of(self, function: Function) -> bytes:
        start = self.offset_of(function.start)
        return self.content[start : start + function.end - function.start]

    @property
    def has_debug_information(self) -> bool:
        return any(each.name in (".debug_line", ".zdebug_line") for each in self.sections)

    @cached_property
    def dynamic_symbols(self) -> list[Symbol]:
        return self._symbols_in(self.section(".dynsym"))

    @cached_property
    def symbols(self) -> list[Symbol]:
        return self._symbols_in(self.section(".symtab")) + self.dynamic_symbols

    def _symbols_in(self, table: Section | None) -> list[Symbol]:
        """Parse a symbol table. A symbol counts as a function only if this file defines it."""
        if table is None:
            return []
        names_offset = self.sections[table.link].offset
        symbols = []
        for name_at, info, section, address, size in SYMBOL.iter_unpack(self.data_of(table)):
            is_function = info & SYMBOL_TYPE_MASK == STT_FUNC
            name = self.string_at(names_offset + name_at)
            symbols.append(Symbol(name, address, size, is_defined_function=is_function and section != SHN_UNDEF))
        return symbols

    @cached_property
    def _dynamic_entries(self) -> dict[int, int]:
        return dict(DYNAMIC_ENTRY.iter_unpack(self.data_of(self.section(".dynamic"))))

    @property
    def library_name(self) -> str:
        """The name of a shared library (its SONAME), or "" for any other file."""
        names = self.section(".dynstr")
        if names is None or DT_SONAME not in self._dynamic_entries:
            return ""
        return self.string_at(names.offset + self._dynamic_entries[DT_SONAME])

    @property
    def has_relocated_code(self) -> bool:
        return DT_TEXTREL in self._dynamic_entries

    def imports(self) -> dict[int, str]:
        """Return the name of the symbol for each slot that the loader fills with an address."""
        kinds = SLOT_RELOCATIONS[self.machine]
        return {
            slot: self.dynamic_symbols[symbol].name for slot, kind, symbol, _ in self._relocations() if kind in kinds
        }

    def local_slots(self) -> dict[int, int]:
        """Return the address within this file with which the loader fills each other slot."""
        relative = RELATIVE_RELOCATIONS[self.machine]
        return {slot: address for slot, kind, _, address in self._relocations() if kind == relative}

    def _relocations(self) -> Iterator[tuple[int, ...]]:
        for section in self.sections:
            if section.type == SHT_RELA and section.flags & SHF_ALLOC:
                yield from RELOCATION.iter_unpack(self.data_of(section))

    def unwound_ranges(self) -> Iterator[Function]:
        """Yield the functions that .eh_frame describes. Even a stripped program has this unwind information.

        Each entry begins with its length and the distance back to its parent. An entry without a parent (a CIE) defines
        how its children (FDEs) encode addresses. Each child holds the start and size of one function.
        """
        section = self.section(".eh_frame")
        data = self.data_of(section)
        encodings: dict[int, int | None] = {}
        at = 0
        while section and at + 8 <= len(data):
            length, parent_distance = struct.unpack_from("<II", data, at)
            # The length and the distance both count from the end of the length field.
            after_length, body_at = at + 4, at + 8
            if length in (0, 0xFFFFFFFF):  # the end of the table, or a 64-bit entry, which is not supported
                return
            if not parent_distance:
                encodings[at] = _pointer_encoding(data[body_at : after_length + length])
            elif (encoding := encodings[after_length - parent_distance]) is not None:
                pointer_format = POINTER_FORMATS[encoding & POINTER_FORMAT_MASK]
                start, size = struct.unpack_from(f"<2{pointer_format}", data, body_at)
                if encoding & PC_RELATIVE:  # The start counts from the address of its own field.
                    start += section.address + body_at
                yield Function(start, start + size)
            at = after_length + length


def read_varint(data: bytes, at: int) -> tuple[int, int]:
    """Return an unsigned LEB128 number, and the position after it."""
    value = shift = 0
    while True:
        byte = data[at]  # It holds seven bits of the number. Its high bit is set if more bytes follow.
        value |= (byte & 0x7F) << shift
        at, shift = at + 1, shift + 7
        if byte < 0x80:
            return value, at


def _pointer_encoding(entry: bytes) -> int | None:
    """Return the encoding of addresses that a CIE (a parent entry in .eh_frame) defines for its functions.

    Return None if it is missing or unsupported, and for a signal trampoline, whose range starts before its code.
    """
    # After the version byte, a string has a letter for each optional field. "S" marks a signal trampoline.
    augmentation = entry[1 : entry.index(0, 1)]
    # The optional fields are present only if the string begins with "z".
    if not augmentation.startswith(b"z") or b"S" in augmentation:
        return None
    at = len(augmentation) + 2  # after the version byte, the string and its terminating zero
    for _ in range(4):  # Skip two alignments, the return register and the size of the augmentation's data.
        _, at = read_varint(entry, at)
    for letter in augmentation.removeprefix(b"z").decode():
        if letter == "R":  # This field is the wanted encoding.
            encoding = entry[at]
            return encoding if encoding & POINTER_FORMAT_MASK in POINTER_FORMATS else None
        if letter == "P":  # This field is the encoding of a pointer, and then that pointer.
            pointer_format = POINTER_FORMATS[entry[at] & POINTER_FORMAT_MASK]
            at += struct.calcsize(pointer_format)
        at += 1  # Every field has at least one byte.
    return None
