"""Lays out text so that it fits one terminal screen.

Invariant: control characters are escaped, and a paragraph without `keep` or `brief` is never shortened.
"""

from __future__ import annotations

import shutil
import sys
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final, TextIO

import rich
from rich.cells import cell_len, chop_cells

from seatrial.text.terminal import printable_block, printable_line

COLUMNS, ROWS = 80, 24
COLUMNS_MIN, COLUMNS_MAX = 40, 100
LABEL_COLUMNS: Final = 9
CHARACTERS_MAX: Final = 4 * COLUMNS * ROWS  # No more than this is laid out of a paragraph that may be shortened.


@dataclass(frozen=True, slots=True)
class Paragraph:
    """Text that is wrapped beside a label.

    Attributes:
        style: A style of rich, such as "bold red".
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
    blocks = [_lines(one, columns, shorten=rows_max is not None) for one in paragraphs]

    def rows_in(lines: Sequence[tuple[str, str]]) -> int:
        return sum(_rows(label + text, columns) for label, text in lines)

    excess = 0 if rows_max is None else sum(map(rows_in, blocks)) - rows_max
    for place in sorted(range(len(paragraphs)), key=lambda place: (paragraphs[place].rank, place), reverse=True):
        if excess > 0:
            shorter = _shortened(paragraphs[place], blocks[place], excess, columns)
            excess -= rows_in(blocks[place]) - rows_in(shorter)
            blocks[place] = shorter
    return [(*line, one.style) for one, lines in zip(paragraphs, blocks, strict=True) for line in lines]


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
    start = _start(text, columns)
    ends_a_word = start == text or text.startswith(f"{start} ")
    return start if ends_a_word else start.rpartition(" ")[0].rstrip() or start


def as_text(paragraphs: Sequence[Paragraph], rows_max: int | None = None, *, in_color: bool = False) -> str:
    """Return paragraphs as they are printed on standard output. In color, a label without a style is dim."""
    lines = lay_out(paragraphs, rows_max, terminal_columns())
    if not in_color:
        return "\n".join((label + text).rstrip() for label, text, _ in lines)
    return "\n".join(_colored(*line) for line in lines)


def wants_color(stream: TextIO) -> bool:
    from rich.console import Console

    console = Console(file=stream)
    return console.color_system is not None and not console.no_color


def _colored(label: str, text: str, style: str) -> str:
    from rich.style import Style

    line = (label + text).rstrip()
    styled = line if style else label.rstrip()
    return Style.parse(style or "dim").render(styled) + line.removeprefix(styled)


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
    return text if cell_len(text) <= columns else _start(text[:columns], columns - 2) + " …"


def without_middle(text: str, columns: int) -> str:
    """Shorten an error message to one row. Its start names the error, and its end gives the cause."""
    text = _clean(text)
    if cell_len(text) <= columns:
        return text
    name, *causes = text.split(": ")
    if causes:
        while len(causes) > 1 and cell_len(f"{name} … {': '.join(causes)}") > columns:
            del causes[0]
        shorter = f"{_start(name, columns // 2)} … {': '.join(causes)}"
        text = shorter if len(shorter) < len(text) else text
    if cell_len(text) <= columns:
        return text
    start = _start(text.partition(" … ")[0], columns // 3)
    end = _start(text[::-1], columns - cell_len(start) - 3)[::-1]
    return f"{start} … {end.split(' ', 1)[-1]}"


def _start(text: str, columns: int) -> str:
    """Return as much of a text as is at most `columns` wide."""
    return next(iter(chop_cells(text, columns)), "")


def _clean(text: str) -> str:
    return printable_line(text).replace("\t", " ")


def _rows(line: str, columns: int = COLUMNS) -> int:
    return max(1, -(-cell_len(line) // columns))


def _lines(paragraph: Paragraph, columns: int, *, shorten: bool) -> list[tuple[str, str]]:
    label = paragraph.label and paragraph.label.ljust(paragraph.label_columns - 1) + " "
    if paragraph.verbatim:
        return [(label, printable_line(paragraph.text))]
    text = paragraph.text[:CHARACTERS_MAX] if shorten and paragraph.keep is not None else paragraph.text
    # The text may come from a node or a user, so only its first line may start in the first column.
    parts = text.split("\n") if label else printable_block(text).split("\n")
    lines = [line for part in parts for line in _wrap(part, columns - len(label), has_label=bool(label))]
    return [(" " * len(label) if number else label, line) for number, line in enumerate(lines)]


def _wrap(text: str, columns: int, *, has_label: bool) -> list[str]:
    """Break one line of text at spaces. Further lines are indented, unless a label already sets them off."""
    text = _clean(text).rstrip()
    words = text.lstrip(" ")
    indent = " " * min(len(text) - len(words), columns // 4)
    if cell_len(indent + words) <= columns:
        return [indent + words]
    hanging = indent + "  " if indent or not has_label else ""
    first, *_ = _broken(words, columns - len(indent))
    others = _broken(words.removeprefix(first).lstrip(), columns - len(hanging))
    return [indent + first, *(hanging + line for line in others)]


def _broken(text: str, columns: int) -> list[str]:
    from rich.text import Text  # The import is slow, and a short summary needs none.

    return [line.plain.rstrip() for line in Text(text).wrap(rich.get_console(), max(columns, 2))]
