"""Reads a history from a table with a header and one row per event, as spreadsheets and databases export it.

A cell in JSON or EDN syntax is parsed as a number, array or constant. Any other cell is a string, and an empty cell has
no value.
"""

from __future__ import annotations

import csv
import json
from collections.abc import Iterator
from typing import Final

from seatrial.checkers.formats.edn import decode
from seatrial.history import Json

_DELIMITERS: Final = ",;\t|"
_NEEDED: Final = frozenset({"type", "f"})
_ABOVE_MAX: Final = 10  # lines allowed above the header, such as a title


def rows(text: str) -> Iterator[tuple[int, dict[str, Json]]] | None:
    """Return (line number, row by column name) for each row, or None if there is no header.

    A short row contains only the cells that are present.
    """
    lines = text.split("\n")
    for number, line in enumerate(lines[:_ABOVE_MAX], 1):
        for delimiter in _DELIMITERS:
            names = [_name(title) for title in next(csv.reader([line], delimiter=delimiter), ())]
            if _NEEDED.issubset(names):
                return _rows(lines, number, names, delimiter)
    return None


def _name(title: str) -> str:
    """Normalize a column title, for example `Time (ns)` to `time`."""
    return title.partition("(")[0].strip().removeprefix(":").replace(" ", "_").lower()


def _rows(lines: list[str], header: int, names: list[str], delimiter: str) -> Iterator[tuple[int, dict[str, Json]]]:
    reader = csv.reader((f"{line}\n" for line in lines[header:]), delimiter=delimiter)
    line = header + 1
    for cells in reader:
        if any(map(str.strip, cells)):
            yield line, dict(zip(names, map(_value, cells), strict=False))
        line = header + reader.line_num + 1


def _value(cell: str) -> Json:
    cell = cell.strip()
    if not cell:
        return None
    try:
        value, end = decode(cell)
    except (json.JSONDecodeError, RecursionError):
        return cell
    return value if end == len(cell) else cell
