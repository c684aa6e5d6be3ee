"""Reads a history from a table with a header and one row per event, as spreadsheets and databases export it.

A cell in JSON or EDN syntax is parsed as a number, array or constant. Any other cell is a string, and an empty cell has
no value.
"""

from __future__ import annotations

import csv
import json
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Final

from seatrial.checkers.formats.decoding import LINE_BYTES_MAX, UnreadableHistory
from seatrial.checkers.formats.edn import decode
from seatrial.checkers.formats.intervals import has_interval
from seatrial.history import Json

_DELIMITERS: Final = ",;\t|"
_NEEDED: Final = frozenset({"type", "f"})
_TYPES: Final = frozenset({"invoke", "ok", "fail", "info"})
_ABOVE_MAX: Final = 10  # lines allowed above the header, such as a title


def rows(text: str, cut_at: Callable[[int], None], *, ends_line: bool) -> Iterator[tuple[int, dict[str, Json]]] | None:
    """Return (line number, row by column name) for each row, or None if there is no header.

    A short row contains only the cells that are present. If the last row has no line break and is shorter than all
    others, or ends inside quotes, it is truncated, and its line is passed to `cut_at`. Raises UnreadableHistory.
    """
    csv.field_size_limit(max(csv.field_size_limit(), LINE_BYTES_MAX))
    lines = text.split("\n")
    for number, line in enumerate(lines[:_ABOVE_MAX], 1):
        for delimiter in _DELIMITERS:
            names = [_name(title) for title in next(csv.reader([line], delimiter=delimiter), ())]
            if _NEEDED.issubset(names) or has_interval([*names, "type"]):
                if twice := next((name for name, count in Counter(names).items() if name and count > 1), None):
                    raise UnreadableHistory(f"the header has the column {twice} twice", number)
                return _rows(lines, number, names, delimiter, None if ends_line else cut_at)
    return None


def _name(title: str) -> str:
    """Normalize a column title, for example `Time (ns)` to `time`."""
    return title.partition("(")[0].strip().removeprefix(":").replace(" ", "_").lower()


def _rows(
    lines: list[str], header: int, names: list[str], delimiter: str, cut_at: Callable[[int], None] | None
) -> Iterator[tuple[int, dict[str, Json]]]:
    # An empty line is added, so that a row ends after the last line only if one of its quotes is still open.
    reader = csv.reader((f"{line}\n" for line in (*lines[header:], "")), delimiter=delimiter)
    line, shortest = header + 1, len(names)
    for cells in reader:
        last = header + reader.line_num
        if cut_at and line == len(lines) and (last > line or len(cells) < shortest):
            cut_at(line)
            return
        if last > line and (last > len(lines) or _hides_rows(cells, len(names), delimiter)):
            raise UnreadableHistory("a quote is not closed, so the following rows would be part of its cell", line)
        if any(map(str.strip, cells[len(names) :])):
            why = f"the row has {len(cells)} cells and the header {len(names)}; quote cells with a {delimiter!r}"
            raise UnreadableHistory(why, line)
        if any(map(str.strip, cells)):
            shortest = min(shortest, len(cells))
            yield line, dict(zip(names, map(_value, cells), strict=False))
        line = last + 1


def _hides_rows(cells: list[str], columns: int, delimiter: str) -> bool:
    """Return whether a cell of several lines has swallowed rows, because a later quote closed it by accident."""
    inner = [line.split(delimiter) for cell in cells for line in cell.split("\n")[1:]]
    return any(len(row) >= columns or (len(row) > 1 and not _TYPES.isdisjoint(map(_name, row))) for row in inner)


def _value(cell: str) -> Json:
    cell = cell.strip()
    if not cell:
        return None
    try:
        value, end = decode(cell)
    except (json.JSONDecodeError, RecursionError):
        return cell
    return value if end == len(cell) else cell
