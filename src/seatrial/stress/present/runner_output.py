"""Prints what a test tool expects from a test program, when Seatrial is its runner."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator, Sequence

from seatrial.exit_status import EXIT_STATUS
from seatrial.stress.judging import Standing
from seatrial.stress.observations import judge_tracks, judged_failures
from seatrial.stress.reports import without_events
from seatrial.stress.result import State, StressResult
from seatrial.stress.runs import Run
from seatrial.stress.suites import go_tests
from seatrial.stress.suites.model import Invocation
from seatrial.stress.tracks import ProgramTracks


def status_for_tool(result: StressResult, programs: Sequence[ProgramTracks]) -> int:
    """Return the runner's exit status.

    The tool itself reports a program without tests. It also gets the status with which a program always exits, because
    that may mean "skipped" to it.
    """
    if not result.ended_early and all(case.state is State.SKIPPED for case in result.cases):
        return 0
    for program in programs:
        native = program.tracks[0].native
        is_whole_command = not program.tracks[0].case.group
        if is_whole_command and result.findings and native and native.outcome.status > 0:
            return native.outcome.status
    return EXIT_STATUS[result.validity]


def print_for_tool(command: Invocation, result: StressResult, programs: Sequence[ProgramTracks], status: int) -> None:
    """Print the output of one run of each case. That is a failing run, if there is one."""
    is_go = go_tests.is_started_by_go(command.arguments)
    is_quiet = is_go and go_tests.flag_of(command, "v") in ("", "false")
    for program in programs:
        for run in _runs_to_print(program, with_passing=not is_quiet):
            stdout = without_events(run.outcome.stdout)
            sys.stdout.buffer.write(re.sub(rb"(?m)^\x16?(PASS|FAIL)\n\Z", b"", stdout) if is_go else stdout)
            sys.stdout.flush()
            sys.stderr.buffer.write(run.outcome.stderr)
            sys.stderr.flush()
    if is_go:
        mark = "\x16" * (go_tests.flag_of(command, "v") == go_tests.FRAMED)
        warning = ["testing: warning: no tests to run"] if not status and not result.cases else []
        print(*warning, mark + ("FAIL" if status else "PASS"), *result.coverage, sep="\n", flush=True)


def _runs_to_print(program: ProgramTracks, *, with_passing: bool) -> Iterator[Run]:
    """The tool must see no failure that does not count. A test that needs its neighbours has passed only with them."""
    judged = judge_tracks(program)
    counting = [one for one, failure in judged_failures(program, judged) if failure.standing is Standing.COUNTS]
    failing = {inquiry.track.test: inquiry.suspect.simplest.run for inquiry in reversed(counting)}
    whole = program.whole
    if whole and whole.native and not failing and any(case.needs_neighbours for case in judged.cases):
        yield from [whole.native] if with_passing else []
        return
    for track, case in zip(program.tracks, judged.cases, strict=True):
        if track in failing:
            yield failing[track]
        elif case.state is State.UNKNOWN and track.suspects:
            yield track.suspects[0].simplest.run
        elif with_passing and track.sample and not case.needs_neighbours and case.state is not State.ACCEPTED:
            yield track.sample
    if whole in failing:
        yield failing[whole]
