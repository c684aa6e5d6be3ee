"""The progress bar of `seatrial check`, which appears on a terminal once a check has taken two seconds."""

from __future__ import annotations

import contextlib
import sys
import threading
import time
from collections.abc import Iterator
from typing import Final

from seatrial.checkers.budget import progress

DELAY_S: Final = 2.0
_TICK_S: Final = 0.2
_WIDTH: Final = 30
_CLEAR: Final = "\r\x1b[K"


@contextlib.contextmanager
def progress_bar() -> Iterator[None]:
    """Show on stderr how much of the history has been read, and then for how long it has been checked."""
    if not sys.stderr.isatty():
        yield
        return
    done = threading.Event()
    drawing = threading.Thread(target=_draw, args=(done, time.monotonic()), daemon=True)
    drawing.start()
    try:
        yield
    finally:
        done.set()
        drawing.join()


def _draw(done: threading.Event, begun: float) -> None:
    if done.wait(DELAY_S):
        return
    while True:
        share, seconds = progress.share_read(), time.monotonic() - begun
        if share is None:  # the length of a search is unknown, so a short bar moves instead
            stage, bar = "checking", " " * (int(seconds / _TICK_S) % (_WIDTH - 2)) + "==="
        else:
            stage, bar = f"reading {share:.0%}", "=" * round(share * _WIDTH)
        print(f"{_CLEAR}[{bar:{_WIDTH}}] {stage}, {seconds:.0f} s", end="", file=sys.stderr, flush=True)
        if done.wait(_TICK_S):
            print(_CLEAR, end="", file=sys.stderr, flush=True)
            return
