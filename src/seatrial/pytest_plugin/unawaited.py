"""Detect coroutines that a test created but never awaited, which would let it pass without doing their work.

Only coroutines created in the user's own files count, because libraries and killed nodes may leave some behind. To
allow them deliberately, use `@pytest.mark.filterwarnings("ignore:coroutine")`.
"""

from __future__ import annotations

import linecache
import sys
import sysconfig
import warnings
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import pytest
from _pytest.outcomes import Failed

from seatrial.inputs.files import PACKAGE

NEVER_AWAITED: Final = "coroutine '.*' was never awaited"
_INSTALLED: Final = (str(PACKAGE), *set(sysconfig.get_paths().values()))
_NOT_FAILED: Final = (pytest.skip.Exception, pytest.xfail.Exception)


class NeverAwaited(Failed):
    """The test passed, but one of its coroutines was never awaited."""

    __module__ = "builtins"  # like pytest's own exceptions, so that only its name is shown


@contextmanager
def nothing_forgotten(instead: str) -> Generator[None]:
    """Raise NeverAwaited if the block creates a coroutine and never awaits it.

    If the block raises an exception of its own, the message is added to that exception as a note. `instead` is advice
    for the user, and is included in the message.
    """
    warned: list[warnings.WarningMessage] = []
    try:
        with warnings.catch_warnings(record=True) as warned, _origins_known():
            if not _is_ignored():
                warnings.filterwarnings("always", NEVER_AWAITED, RuntimeWarning)
            yield
    except _NOT_FAILED:
        raise
    except BaseException as error:
        if message := _format_warnings(warned, instead):
            error.add_note(message)
        raise
    finally:
        for said in warned:
            if not _place(said):
                warnings.showwarning(said.message, said.category, said.filename, said.lineno)
    if message := _format_warnings(warned, instead):
        raise NeverAwaited(message, pytrace=False)


@contextmanager
def _origins_known() -> Generator[None]:
    """Make coroutines record where they were created."""
    depth = sys.get_coroutine_origin_tracking_depth()
    sys.set_coroutine_origin_tracking_depth(max(1, depth))
    try:
        yield
    finally:
        sys.set_coroutine_origin_tracking_depth(depth)


def _is_ignored() -> bool:
    """Return whether a warning filter specifically ignores unawaited coroutines. Blanket filters do not count."""
    sample = NEVER_AWAITED.replace(".*", "f")
    return any(action == "ignore" and text is not None and text.match(sample) for action, text, *_ in warnings.filters)


def _format_warnings(warned: list[warnings.WarningMessage], instead: str) -> str:
    places = dict.fromkeys(place for said in warned if (place := _place(said)))
    if not places:
        return ""
    return "\n".join([*places, f"so the call had no effect: {instead}"])


def _place(said: warnings.WarningMessage) -> str:
    """Turn a "coroutine was never awaited" warning into a message with the line that created the coroutine.

    Return "" for any other warning, and for a coroutine that an installed library created.
    """
    coroutine: Any = said.source
    origin = getattr(coroutine, "cr_origin", None)
    if said.category is not RuntimeWarning or not origin or "never awaited" not in str(said.message):
        return ""
    file, number, _ = origin[0]
    if file.startswith(_INSTALLED):
        return ""
    line = linecache.getline(file, number).strip()
    place = Path(file)
    short = place.relative_to(Path.cwd()) if place.is_relative_to(Path.cwd()) else place
    return f"coroutine {coroutine.__qualname__!r} was never awaited, {short}:{number}: {line}"
