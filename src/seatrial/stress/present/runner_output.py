"""Prints what a test tool expects from a test program, when Seatrial is its runner."""

from __future__ import annotations

import re
import sys
from collections.abc import Sequence

from seatrial.exit_status import EXIT_STATUS
from seatrial.stress.judging import confirmed
from seatrial.stress.result import State, StressResult
from seatrial.stress.runs import Run
from seatrial.stress.suites import go_tests
from seatrial.stress.suites.model import Invocation
from seatrial.stress.tracks import Track


def status_for_tool(result: StressResult, tracks: Sequence[Track]) -> int:
    """Return the runner's exit status.

    The tool itself reports a program without tests. It also gets the status with which a program always exits, because
    that may mean "skipped" to it.
    """
    if not result.ended_early and all(case.state is State.SKIPPED for case in result.cases):
        return 0
    natives = [one.native for track in tracks if not track.case.group for one in confirmed(track)]
    if natives and natives[0] and natives[0].outcome.status > 0:
        return natives[0].outcome.status
    return EXIT_STATUS[result.validity]


def print_for_tool(command: Invocation, result: StressResult, tracks: Sequence[Track], status: int) -> None:
    """Print the output of one run of each case. That is a failing run, if there is one."""
    is_go = go_tests.is_started_by_go(command.arguments)
    is_quiet = is_go and go_tests.flag_of(command, "v") in ("", "false")
    for track in tracks:
        failing = _failing_run(track)
        run = failing or (None if is_quiet else track.sample)
        if run is not None:
            stdout = run.outcome.stdout
            sys.stdout.buffer.write(re.sub(rb"(?m)^\x16?(PASS|FAIL)\n\Z", b"", stdout) if is_go else stdout)
            sys.stdout.flush()
            sys.stderr.buffer.write(run.outcome.stderr)
            sys.stderr.flush()
    if is_go:
        mark = "\x16" * (go_tests.flag_of(command, "v") == go_tests.FRAMED)
        warning = ["testing: warning: no tests to run"] if not status and not result.cases else []
        print(*warning, mark + ("FAIL" if status else "PASS"), *result.coverage, sep="\n", flush=True)


def _failing_run(track: Track) -> Run | None:
    return next((suspect.run for suspect in (*confirmed(track), *track.suspects.values())), None)
