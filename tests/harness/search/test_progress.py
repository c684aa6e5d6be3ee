"""The progress of a search in a log and on a terminal."""

import io
import math
import os
import pty
import termios

from seatrial.harness.search.progress import Progress, Status
from seatrial.harness.search.totals import Totals


def status_at(spent_s, left_s=math.inf):
    return Status(spent_s=spent_s, left_s=left_s, totals=Totals(trials=2), findings=["\x1b[2J" + "long " * 20])


def test_a_log_gets_events_and_an_occasional_sign_of_life():
    log = io.StringIO()
    progress = Progress(log)
    progress.note("found it")
    for second in range(70):
        progress.show(status_at(second, 40 - second))
    progress.close()
    assert log.getvalue() == "found it\n10 s left, 2 trials, 1 finding\n0 s left, 2 trials, 1 finding\n"


def test_a_terminal_gets_one_area_that_fits_and_is_erased_at_the_end(monkeypatch):
    monkeypatch.setenv("TERM", "xterm")
    screen, device = pty.openpty()
    termios.tcsetwinsize(device, (24, 30))
    with os.fdopen(screen, "rb", buffering=0) as reader, os.fdopen(device, "w") as stream:
        progress = Progress(stream)
        progress.show(status_at(1))
        progress.close()
        print("the summary", file=stream, flush=True)
        headline, _, finding, last = (reader.readline().decode().rstrip() for _ in range(4))
    assert headline.endswith("2 trials, 1 finding") and len(finding) <= 30 and "\x1b" not in finding
    assert last.endswith("\x1b[3A\r\x1b[Jthe summary")
