"""Shows the progress of a command: as an area that is redrawn on a terminal, and as an occasional line in a log.

Invariant: control characters are escaped, and a closed display leaves only its notes.
"""

from __future__ import annotations

import textwrap
import time
from collections.abc import Callable
from typing import Final, TextIO

from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.text import Text

from seatrial.text.terminal import printable_line

REDRAW_EVERY_S: Final = 0.2
SILENCE_S_MAX: Final = 30.0  # CI services end a job whose log stays silent.


class Display:
    """Writes to a stream, or nowhere if that is None."""

    def __init__(self, stream: TextIO | None, clock_s: Callable[[], float] = time.monotonic) -> None:
        is_terminal = stream is not None and stream.isatty()
        self._console = Console(file=stream, quiet=stream is None, force_terminal=is_terminal, soft_wrap=True)
        self.is_live = self._console.is_terminal and not self._console.is_dumb_terminal
        # Without a thread of its own, it is safe beside a fork. What others print on stderr appears above it.
        self._area = Live(console=self._console, auto_refresh=False, transient=True, redirect_stdout=False)
        self._clock_s = clock_s
        self._shown_s = clock_s()
        self._has_prepared = False

    def note(self, text: str) -> None:
        """Print a line that stays. It is broken only between words, so that a path can be copied."""
        self._shown_s = self._clock_s()
        line, columns = printable_line(text), self._console.width
        if self.is_live:
            line = textwrap.fill(line, columns, subsequent_indent="  ", break_long_words=False, break_on_hyphens=False)
        self._console.out(line, highlight=False)

    def prepare(self, text: str) -> None:
        """Announce a preparation. A program may have many libraries, so only the first gets a line that stays."""
        if not self._has_prepared:
            self._has_prepared = True
            self.note(text)
        elif self.is_due():
            self.show(text)

    def is_due(self) -> bool:
        return self._clock_s() >= self._shown_s + (REDRAW_EVERY_S if self.is_live else SILENCE_S_MAX)

    def show(self, *rows: RenderableType) -> None:
        """Replace the area with these rows. A log gets those that are text as notes."""
        self._shown_s = self._clock_s()
        if self.is_live:
            self._area.update(Group(*(_one_row(row) if isinstance(row, str) else row for row in rows)))
            self._area.start()
            self._console.show_cursor()  # A command that is killed could not show it again.
            self._area.refresh()
            return
        for row in rows:
            if isinstance(row, str):
                self.note(row)

    def close(self) -> None:
        self._area.stop()


def _one_row(text: str) -> Text:
    return Text(printable_line(text), no_wrap=True, overflow="ellipsis")
