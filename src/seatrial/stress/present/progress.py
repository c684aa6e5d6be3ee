"""Shows progress: as one line that is redrawn on a terminal, and as an occasional line in a log."""

from __future__ import annotations

import os
import time
from typing import Final, TextIO

from seatrial.text.screen import COLUMNS, clipped
from seatrial.text.terminal import printable_line

REDRAW_EVERY_S: Final = 0.2
SILENCE_S_MAX: Final = 30.0  # CI services end a job whose log stays silent.
ERASE_LINE: Final = "\r\x1b[K"


class Progress:
    """Writes to a stream, or nowhere if that is None."""

    def __init__(self, stream: TextIO | None) -> None:
        self._stream = stream
        self._is_live = stream is not None and stream.isatty() and os.environ.get("TERM") != "dumb"
        self._shown_s = time.monotonic()
        self._has_prepared = False

    def prepare(self, text: str) -> None:
        """Announce a preparation. A program may have many libraries, so only the first gets a line that stays."""
        if not self._has_prepared:
            self._has_prepared = True
            self.note(text)
        elif self.is_due():
            self.show(text)

    def note(self, text: str) -> None:
        """Print a line that stays."""
        self._shown_s = time.monotonic()
        self._write(printable_line(text) + "\n")

    def is_due(self) -> bool:
        return time.monotonic() >= self._shown_s + (REDRAW_EVERY_S if self._is_live else SILENCE_S_MAX)

    def show(self, status: str) -> None:
        self._shown_s = time.monotonic()
        if self._stream is not None and self._is_live:
            columns = os.get_terminal_size(self._stream.fileno()).columns or COLUMNS
            self._write(clipped(printable_line(status), columns - 1))
        else:
            self.note(status)

    def close(self) -> None:
        self._write("")

    def _write(self, text: str) -> None:
        if self._stream is not None:
            self._stream.write(ERASE_LINE + text if self._is_live else text)
            self._stream.flush()
