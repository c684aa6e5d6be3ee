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
_WIDTH: Final = 30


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
    # A short check would spend much of its time on these imports.
    from rich.progress_bar import ProgressBar

    from seatrial.text.display import REDRAW_EVERY_S, Display

    with contextlib.closing(Display(sys.stderr)) as display:
        while display.is_live and not done.is_set():
            share = progress.share_read()
            stage = "checking" if share is None else f"reading {share:.0%}"
            bar = ProgressBar(total=1, completed=share or 0, width=_WIDTH, pulse=share is None)
            display.show(f"{stage}, {time.monotonic() - begun:.0f} s", bar)
            done.wait(REDRAW_EVERY_S)
