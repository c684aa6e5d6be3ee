"""Gives a debugger's copy of a stripped Go program the names of its functions."""

from __future__ import annotations

import struct
from pathlib import Path
from typing import Final

from seatrial.harness.environments.exact.blocks.elf import HEADER, MALFORMED, SECTION, STT_FUNC, SYMBOL, Elf
from seatrial.harness.environments.exact.blocks.golang import GoTable

WHOLE_SECTION: Final = struct.Struct("<IIQQQQIIQQ")
SHT_SYMTAB, SHT_STRTAB = 2, 3
GLOBAL_FUNCTION: Final = 1 << 4 | STT_FUNC
# The positions of e_shoff, and of e_shnum and e_shstrndx, in the ELF header.
TABLE_FIELD, COUNT_FIELD = 40, 60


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
    # The fields are: name, type, flags, address, offset, size, link, info, alignment and the size of an entry.
    # The symbol table links to the strings, which are the last section. Its info is the first global symbol's index.
    headers += WHOLE_SECTION.pack(
        symbols_name, SHT_SYMTAB, 0, 0, symbols_at, len(symbols), section_count + 1, 1, 8, SYMBOL.size
    )
    headers += WHOLE_SECTION.pack(strings_name, SHT_STRTAB, 0, 0, symbols_at + len(symbols), len(strings), 0, 0, 1, 0)
    # Point the ELF header at the new section headers, and at the new strings for the names of sections.
    struct.pack_into("<Q", content, TABLE_FIELD, len(content))
    struct.pack_into("<HH", content, COUNT_FIELD, section_count + 2, section_count + 1)
    return content + headers + symbols + strings
