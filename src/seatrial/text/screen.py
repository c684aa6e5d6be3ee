"""Lays out text so that it fits one terminal screen.

Invariant: control characters are escaped, and a paragraph without `keep` or `brief` is never shortened.
"""

from __future__ import annotations

import shutil
import sys
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final
from unicodedata import east_asian_width

from seatrial.text.terminal import printable_block, printable_line

COLUMNS, ROWS = 80, 24
COLUMNS_MIN, COLUMNS_MAX = 40, 100
LABEL_COLUMNS: Final = 9
CHARACTERS_MAX: Final = 4 * COLUMNS * ROWS  # No more than this is laid out of a paragraph that may be shortened.


@dataclass(frozen=True, slots=True)
class Paragraph:
    """Text that is wrapped beside a label.

    Attributes:
        keep: The number of rows to which the text may be shortened, or None if it must be complete.
        rank: Paragraphs of a higher rank are shortened first.
        verbatim: Whether to leave the wrapping to the terminal, so that the text can be copied.
        brief: A shorter text that replaces it if the screen is full, for a text whose end must not be cut off.
        is_indivisible: Whether a full screen omits it, instead of shortening it.
    """

    label: str
    text: str
    style: str = ""
    keep: int | None = None
    rank: int = 0
    verbatim: bool = False
    brief: str = ""
    is_indivisible: bool = False
    label_columns: int = LABEL_COLUMNS


def terminal_columns() -> int:
    """Return the width to which text on standard output is wrapped."""
    return max(COLUMNS_MIN, min(COLUMNS_MAX, shutil.get_terminal_size().columns)) if sys.stdout.isatty() else COLUMNS


def lay_out(
    paragraphs: Sequence[Paragraph], rows_max: int | None = ROWS, columns: int = COLUMNS
) -> list[tuple[str, str, str]]:
    """Return the label, text and style of each line. Paragraphs are shortened until `rows_max` rows hold them."""
    wrapped = [_lines(one, columns, shorten=rows_max is not None) for one in paragraphs]

    def rows_in(lines: Sequence[tuple[str, str]]) -> int:
        return sum(_rows(label + text, columns) for label, text in lines)

    excess = 0 if rows_max is None else sum(map(rows_in, wrapped)) - rows_max
    for place in sorted(range(len(paragraphs)), key=lambda place: (paragraphs[place].rank, place), reverse=True):
        if excess > 0:
            shorter = _shortened(paragraphs[place], wrapped[place], excess, columns)
            excess -= rows_in(wrapped[place]) - rows_in(shorter)
            wrapped[place] = shorter
    return [(*line, one.style) for one, lines in zip(paragraphs, wrapped, strict=True) for line in lines]


def _shortened(paragraph: Paragraph, lines: list[tuple[str, str]], excess: int, columns: int) -> list[tuple[str, str]]:
    """Return a paragraph's lines with up to `excess` fewer, as far as it allows."""
    if paragraph.is_indivisible:
        return []
    if paragraph.brief:
        return min(lines, _lines(replace(paragraph, text=paragraph.brief), columns, shorten=False), key=len)
    if paragraph.keep is None or len(lines) <= paragraph.keep:
        return lines
    kept = lines[: max(paragraph.keep, len(lines) - excess)]
    return [*kept[:-1], *((label, _whole_words(text, columns - len(label) - 2) + " …") for label, text in kept[-1:])]


def _whole_words(text: str, columns: int) -> str:
    """Return the start of a text that is at most `columns` wide. Only a single word that is too long is cut."""
    start, *rest = _split(text, columns)
    ends_a_word = not rest or rest[0].startswith(" ")
    return start if ends_a_word else start.rpartition(" ")[0].rstrip() or start


def as_text(paragraphs: Sequence[Paragraph], rows_max: int | None = None) -> str:
    """Return paragraphs as they are printed on standard output, without styles."""
    return "\n".join((label + text).rstrip() for label, text, _ in lay_out(paragraphs, rows_max, terminal_columns()))


def first_screen(text: str) -> str:
    """Return as many of the first lines of a text as fit the screen, each cut to a sixth of it."""
    lines, rows, width = text.split("\n"), 0, COLUMNS * ROWS // 6
    shown = [clipped(line, width) for line in lines[:ROWS]]
    for place, line in enumerate(shown):
        if (rows := rows + _rows(line)) >= ROWS:
            del shown[place:]
            break
    return "\n".join(shown if shown == lines else [*shown, "  --verbose prints the rest."])


def rows_of(lines: Sequence[str], columns: int = COLUMNS) -> int:
    """Return the number of rows that lines take on the screen."""
    return sum(_rows(part, columns) for line in lines for part in line.split("\n"))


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


def _rows(line: str, columns: int = COLUMNS) -> int:
    return max(1, -(-_width(line) // columns))


def _lines(paragraph: Paragraph, columns: int, *, shorten: bool) -> list[tuple[str, str]]:
    label = paragraph.label and paragraph.label.ljust(paragraph.label_columns - 1) + " "
    if paragraph.verbatim:
        return [(label, printable_line(paragraph.text))]
    text = paragraph.text[:CHARACTERS_MAX] if shorten and paragraph.keep is not None else paragraph.text
    # The text may come from a node or a user, so only its first line may start in the first column.
    parts = text.split("\n") if label else printable_block(text).split("\n")
    lines = [line for part in parts for line in _wrap(_clean(part), columns - len(label), has_label=bool(label))]
    return [(" " * len(label) if number else label, line) for number, line in enumerate(lines)]


def _wrap(text: str, columns: int, *, has_label: bool) -> list[str]:
    """Break text at spaces. Further lines are indented, unless a label already sets them off."""
    indent = text[: min(len(text) - len(text.lstrip(" ")), columns // 4)]
    hanging = indent + "  " if indent or not has_label else ""
    lines, gap = [indent], ""
    for word in text.lstrip(" ").split(" "):
        for part in _split(word, columns - len(hanging)):
            if _width(lines[-1] + gap + part) <= columns:
                lines[-1] += gap + part
            else:
                lines.append(hanging + part)
            gap = " "
    return [line.rstrip() for line in lines]
