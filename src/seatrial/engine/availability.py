"""Finds out whether this host can run the engine, by running a small program under it."""

from __future__ import annotations

from functools import cache
from typing import Final

from seatrial.engine.execution import Execution, Settings, execute
from seatrial.errors import CannotRunHere
from seatrial.text import apparmor_advice
from seatrial.text.container_advice import ADVICE, is_in_container

# For the pipe, the engine must also follow a fork and borrow a descriptor.
COMMAND: Final = ("/bin/sh", "-c", "echo line | read line")
NOT_PREPARED: Final = 125  # The first process exits so if it cannot configure itself (native/sandbox/launch.c).


@cache
def unavailable() -> str | None:
    """Return what the host lacks or denies and how to allow it, or None. The engine is compiled unless it is cached."""
    try:
        execution = execute(COMMAND, Settings(seed=0))
    except CannotRunHere as error:
        return str(error)
    except OSError as error:
        return f"the engine cannot be started: {error}; set XDG_CACHE_HOME to a directory that allows programs"
    problem = _problem_of(execution)
    if problem and is_in_container():
        return f"{problem}. In a container, first {ADVICE}"
    if problem and apparmor_advice.is_restricted():
        return f"{problem.partition('. ')[0]}. {apparmor_advice.REMEDY}"  # The rest is the engine's general advice.
    return problem


def _problem_of(execution: Execution) -> str | None:
    if execution.failure:
        return execution.failure
    if execution.status == NOT_PREPARED:
        return (
            "the engine needs 8 MiB of stack and the system calls personality, close_range and seccomp, and one of "
            "them is denied; raise `ulimit -Hs`"
        )
    if execution.status:
        return f"{COMMAND[0]} ended with status {execution.status} under the engine"
    return None
