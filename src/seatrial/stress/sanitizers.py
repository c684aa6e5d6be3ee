"""Decides whether a program of a run has a sanitizer. Without one, a text that looks like its report is only output."""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

from seatrial.engine.blocks.marks import has_any_mark
from seatrial.engine.command import Outcome

# These names remain in a stripped program. A test may print a sanitizer's own name, so that is not among them.
ENTRY_POINTS: Final = (
    *(b"__asan_init", b"__hwasan_init", b"__lsan_init", b"__msan_init", b"__tsan_init", b"__ubsan_handle_"),
    b"runtime.racecallbackthunk",
)
LIBRARY: Final = re.compile(r"/lib(clang_rt\.)?(a|hwa|l|m|t|ub)san[^/]*\.so[.\d]*$")


def has_sanitizer(outcome: Outcome, find_file: Callable[[str], Path | None] = Path) -> bool:
    """Look at the programs of a run under the engine. One that the run has built is gone, but its libraries are not."""
    programs = [program.path for program in outcome.execution.coverage.programs]
    if any(LIBRARY.search(path) for path in (*programs, *outcome.execution.inputs)):
        return True
    return any(is_sanitized(file) for path in programs if (file := find_file(path)))


@cache
def is_sanitized(program: Path) -> bool:
    with suppress(OSError, ValueError):
        return has_any_mark(program, ENTRY_POINTS)
    return False
