"""Builds `programs/short_races.c`, and searches for its failures."""

import subprocess
from pathlib import Path

from seatrial.engine.command import Command, Ending, run
from seatrial.engine.schedules import Planner

SOURCE = Path(__file__).with_name("programs") / "short_races.c"


def build(directory, *flags, source=SOURCE):
    subprocess.run(["cc", "-g", "-pthread", *flags, "-o", directory / "races", source], check=True)
    return directory / "races"


def line_of(comment):
    return next(number for number, line in enumerate(SOURCE.read_text().splitlines(), 1) if f"/* {comment} */" in line)


def command_of(program, case, **changes):
    """The date and the environment are fixed, so that every test sees the same executions."""
    usual = {"directory": str(program.parent), "environment": {}, "date_ns": 1_700_000_000 * 10**9}
    return Command.here([f"./{program.name}", case], **usual | changes)


def has_failed(outcome):
    assert outcome.ending is not Ending.LIMIT, outcome.limit
    return outcome.ending is not Ending.EXITED or outcome.status != 0


def schedules(command, count, planner=None):
    planner = planner or Planner(1)
    for _ in range(count):
        schedule = planner.next()
        outcome = run(command, schedule)
        planner.learn(outcome)
        yield schedule, outcome


def first_failure(command, count=200, planner=None):
    return next(pair for pair in schedules(command, count, planner) if has_failed(pair[1]))
