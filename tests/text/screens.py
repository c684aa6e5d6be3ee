"""A terminal whose screen a test can read."""

import contextlib
import io

import pyte


class _Stream(io.StringIO):
    def isatty(self):
        return True


@contextlib.contextmanager
def terminal(monkeypatch, *, columns):
    """Yield a stream, and a function that returns the rows of the screen that are not empty."""
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setenv("COLUMNS", str(columns))

    def rows():
        screen = pyte.Screen(columns, 24)
        pyte.Stream(screen).feed(stream.getvalue().replace("\n", "\r\n"))
        assert not screen.cursor.hidden
        return [row.rstrip() for row in screen.display if row.strip()]

    with _Stream() as stream:
        yield stream, rows
