"""Lays out text so that it fits one terminal screen.

Invariant: control characters are escaped, and a paragraph without a `keep` limit is never shortened.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final
from unicodedata import east_asian_width

from seatrial.text.terminal import printable_block, printable_line

COLUMNS, ROWS = 80, 24
LABEL_COLUMNS: Final = 9
CHARACTERS_MAX: Final = 4 * COLUMNS * ROWS  # No more than this is laid out of a paragraph that may be shortened.


@dataclass(frozen=True, slots=True)
class Paragraph:
    """Text that is wrapped beside a label.

    Attributes:
        keep: The number of rows to which the text may be shortened, or None if it must be complete.
        rank: Paragraphs of a higher rank are shortened first.
        verbatim: Whether to leave the wrapping to the terminal, so that the text can be copied.
    """

    label: str
    text: str
    style: str = ""
    keep: int | None = None
    rank: int = 0
    verbatim: bool = False


def lay_out(paragraphs: Sequence[Paragraph], rows_max: int | None = ROWS) -> list[tuple[str, str, str]]:
    """Return the label, text and style of each line. Paragraphs are shortened until `rows_max` rows hold them."""
    wrapped = [_lines(one, shorten=rows_max is not None) for one in paragraphs]
    rows = sum(_rows(label + text) for lines in wrapped for label, text in lines)
    excess = 0 if rows_max is None else rows - rows_max
    for place in sorted(range(len(paragraphs)), key=lambda place: (paragraphs[place].rank, place), reverse=True):
        lines, keep = wrapped[place], paragraphs[place].keep
        if excess > 0 and keep is not None and len(lines) > keep:
            kept = max(keep, len(lines) - excess)
            excess -= len(lines) - kept
            del lines[kept:]
            if lines:
                label, text = lines[-1]
                lines[-1] = label, _split(text, COLUMNS - len(label) - 2)[0] + " …"
    return [(*line, one.style) for one, lines in zip(paragraphs, wrapped, strict=True) for line in lines]


def first_screen(text: str) -> str:
    """Return as many of the first lines of a text as fit the screen, each cut to a sixth of it."""
    lines, rows, width = text.split("\n"), 0, COLUMNS * ROWS // 6
    shown = [clipped(line, width) for line in lines[:ROWS]]
    for place, line in enumerate(shown):
        if (rows := rows + _rows(line)) >= ROWS:
            del shown[place:]
            break
    return "\n".join(shown if shown == lines else [*shown, "  --verbose prints the rest."])


def rows_of(lines: Sequence[str]) -> int:
    """Return the number of rows that lines take on the screen."""
    return sum(_rows(part) for line in lines for part in line.split("\n"))


def clipped(text: str, columns: int) -> str:
    """Return the start of a line, at most `columns` wide."""
    return text if _width(text) <= columns else _split(text[:columns], columns - 2)[0] + " …"


def without_middle(text: str, columns: int) -> str:
    """Shorten an error message to one row. Its start names the error, and its end gives the cause."""
    text = _clean(text)
    if _width(text) <= columns:
        return text
    name, *causes = text.split(": ")
    if causes:
        while len(causes) > 1 and _width(f"{name} … {': '.join(causes)}") > columns:
            del causes[0]
        shorter = f"{_split(name, columns // 2)[0]} … {': '.join(causes)}"
        text = shorter if len(shorter) < len(text) else text
    if _width(text) <= columns:
        return text
    start = _split(text.partition(" … ")[0], columns // 3)[0]
    end = _split(text[::-1], columns - _width(start) - 3)[0][::-1]
    return f"{start} … {end.split(' ', 1)[-1]}"


def _width(text: str) -> int:
    return len(text) if text.isascii() else len(text) + sum(east_asian_width(one) in "WF" for one in text)


def _split(text: str, columns: int) -> list[str]:
    """Split text into at least one piece, each at most `columns` wide."""
    pieces, used = [""], 0
    for character in text:
        if (used := used + _width(character)) > columns:
            pieces.append("")
            used = _width(character)
        pieces[-1] += character
    return pieces


def _clean(text: str) -> str:
    return printable_line(text).replace("\t", " ")


def _rows(line: str) -> int:
    return max(1, -(-_width(line) // COLUMNS))


def _lines(paragraph: Paragraph, *, shorten: bool) -> list[tuple[str, str]]:
    label = paragraph.label and paragraph.label.ljust(LABEL_COLUMNS - 1) + " "
    if paragraph.verbatim:
        return [(label, printable_line(paragraph.text))]
    text = paragraph.text[:CHARACTERS_MAX] if shorten and paragraph.keep is not None else paragraph.text
    # The text may come from a node or a user, so only its first line may start in the first column.
    parts = text.split("\n") if label else printable_block(text).split("\n")
    lines = [line for part in parts for line in _wrap(_clean(part), COLUMNS - len(label))]
    return [(" " * len(label) if number else label, line) for number, line in enumerate(lines)]


def _wrap(text: str, columns: int) -> list[str]:
    """Break text at spaces. Further lines are indented, unless a label already sets them off."""
    indent = text[: min(len(text) - len(text.lstrip(" ")), columns // 4)]
    hanging = indent + "  " if indent or columns == COLUMNS else ""
    lines, gap = [indent], ""
    for word in text.lstrip(" ").split(" "):
        for part in _split(word, columns - len(hanging)):
            if _width(lines[-1] + gap + part) <= columns:
                lines[-1] += gap + part
            else:
                lines.append(hanging + part)
            gap = " "
    return [line.rstrip() for line in lines]
