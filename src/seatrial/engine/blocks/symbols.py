"""Gives a debugger's copy of a stripped Go program the names of its functions."""

from __future__ import annotations

import struct
from pathlib import Path
from typing import Final, NamedTuple

from seatrial.engine.blocks.elf import HEADER, MALFORMED, SECTION, STT_FUNC, SYMBOL, Elf
from seatrial.engine.blocks.golang import GoTable

WHOLE_SECTION: Final = struct.Struct("<IIQQQQIIQQ")
SHT_SYMTAB, SHT_STRTAB = 2, 3
GLOBAL_FUNCTION: Final = 1 << 4 | STT_FUNC
# The positions of e_shoff, and of e_shnum and e_shstrndx, in the ELF header.
TABLE_FIELD, COUNT_FIELD = 40, 60


class _SectionHeader(NamedTuple):
    """The fields of an ELF section header, in the order of `WHOLE_SECTION`."""

    name: int = 0  # as an offset in the string table
    type: int = 0
    flags: int = 0
    address: int = 0
    offset: int = 0
    size: int = 0
    link: int = 0
    info: int = 0
    alignment: int = 1
    entry_size: int = 0


def add_go_symbols(path: Path) -> None:
    """Replace the file, which may be a hard link, if it is a Go program without a symbol table."""
    if not path.is_file():
        return
    try:
        elf = Elf(path.read_bytes())
        content = None if elf.section(".symtab") else _with_symbols(elf)
    except MALFORMED:  # The debugger may still understand it.
        return
    if content is not None:
        path.unlink()
        path.write_bytes(content)


def _with_symbols(elf: Elf) -> bytearray | None:
    """Return a stripped Go program with a symbol table appended, or None if it has no table of Go functions."""
    functions = GoTable(elf).functions
    if not functions:
        return None
    _, headers_at, _, section_count, names_index = HEADER.unpack_from(elf.content)
    strings = bytearray(elf.data_of(elf.sections[names_index]))  # One table holds the names of sections and symbols.

    def add_string(text: str) -> int:
        start = len(strings)
        strings.extend(text.encode() + b"\0")
        return start

    symbols = bytearray(SYMBOL.size)  # ELF requires the first symbol to be all zeros.
    for start, end, name in functions:
        if section := elf.code_section_at(start):
            symbols += SYMBOL.pack(add_string(name), GLOBAL_FUNCTION, elf.sections.index(section), start, end - start)
    symbols_name, strings_name = add_string(".symtab"), add_string(".strtab")

    # The new file is the old one padded to 8 bytes, the section headers with two more, the symbols and the strings.
    content = bytearray(elf.content) + bytes(-len(elf.content) % 8)
    headers = elf.content[headers_at : headers_at + section_count * SECTION.size]
    symbols_at = len(content) + len(headers) + 2 * SECTION.size
    new_section_count = section_count + 2
    strings_index = new_section_count - 1
    symbols_header = _SectionHeader(
        name=symbols_name,
        type=SHT_SYMTAB,
        offset=symbols_at,
        size=len(symbols),
        link=strings_index,  # the section that holds the symbols' names
        info=1,  # the index of the first global symbol
        alignment=8,
        entry_size=SYMBOL.size,
    )
    strings_at = symbols_at + len(symbols)
    strings_header = _SectionHeader(name=strings_name, type=SHT_STRTAB, offset=strings_at, size=len(strings))
    headers += WHOLE_SECTION.pack(*symbols_header) + WHOLE_SECTION.pack(*strings_header)

    # Point the ELF header at the new section headers, and at the new strings for the names of sections.
    struct.pack_into("<Q", content, TABLE_FIELD, len(content))
    struct.pack_into("<HH", content, COUNT_FIELD, new_section_count, strings_index)
    return content + headers + symbols + strings
