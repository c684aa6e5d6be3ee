"""Colors a summary on a terminal."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import Final, TextIO

from seatrial.text.screen import Paragraph, lay_out, terminal_columns

# The style of a paragraph is the parameter of an escape sequence.
BOLD, RED, GREEN, YELLOW = "1", "1;31", "1;32", "1;33"
DIM: Final = "2"


def wants_color(stream: TextIO) -> bool:
    return stream.isatty() and not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"


def as_colored_text(paragraphs: Sequence[Paragraph], rows_max: int | None = None) -> str:
    """Return the text of `text.screen.as_text` with its styles. The label of a paragraph without one is dim."""
    lines = []
    for label, text, style in lay_out(paragraphs, rows_max, terminal_columns()):
        lines.append(_styled(label + text, style) if style else _styled(label, DIM) + text)
    return "\n".join(line.rstrip() for line in lines)


def _styled(text: str, style: str) -> str:
    return f"\x1b[{style}m{text}\x1b[0m" if text.strip() else text
