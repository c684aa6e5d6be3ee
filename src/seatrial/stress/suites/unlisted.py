"""Decides what becomes of a program whose list of tests cannot be established."""

from __future__ import annotations

from dataclasses import replace

from seatrial.stress import go_output
from seatrial.stress.evidence import Cause, Doubt
from seatrial.stress.reading import last_lines, plain, usage_error_in
from seatrial.stress.suites.model import Case, Listing, Program, Suite


def add_unlisted(program: Case, listing: Listing, suite: Suite) -> None:
    """Add a program that cannot start as UNKNOWN, and any other as one case."""
    if listing.problem:
        suite.programs.append(Program([replace(program, obstacle=_obstacle_in(listing))]))
    else:
        suite.programs.append(Program([program]))
        suite.notes.append(f"{program.group} did not list all of its tests, so they ran together")


def _obstacle_in(listing: Listing) -> Doubt:
    output = plain(listing.stdout + listing.stderr)
    if usage_error := usage_error_in(output):
        return Doubt(Cause.USAGE_ERROR, (usage_error,))
    panic = go_output.panic_in(output)
    words = panic.message if panic else "".join(last_lines(output, 1))
    return Doubt(Cause.CANNOT_START, (f"{words} ({listing.problem})" if words else listing.problem,))
