"""Decides whether a program of a run has a sanitizer. Without it, a text that looks like its report is only output."""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

from seatrial.engine.blocks.marks import has_any_mark
from seatrial.engine.command import Outcome
from seatrial.stress.reading import Sanitizer

# These names remain in a stripped program. A test may print a sanitizer's own name, so that is not among them.
ENTRY_POINTS: Final = {
    Sanitizer.ADDRESS: (b"__asan_init", b"__hwasan_init", b"__lsan_init"),
    Sanitizer.MEMORY: (b"__msan_init",),
    Sanitizer.THREAD: (b"__tsan_init",),
    Sanitizer.UNDEFINED_BEHAVIOR: (b"__ubsan_handle_",),
    Sanitizer.GO_RACE: (b"runtime.racecallbackthunk",),
}
LIBRARY: Final = re.compile(r"/lib(?:clang_rt\.)?(\w+san)[^/]*\.so[.\d]*$")
LIBRARIES: Final = {
    **dict.fromkeys(("asan", "hwasan", "lsan"), Sanitizer.ADDRESS),
    "tsan": Sanitizer.THREAD,
    "ubsan": Sanitizer.UNDEFINED_BEHAVIOR,
}


def has_sanitizer(sanitizer: Sanitizer, outcome: Outcome, find_file: Callable[[str], Path | None] = Path) -> bool:
    """Look at the programs of a run under the engine. One that the run has built is gone, but its libraries are not."""
    programs = [program.path for program in outcome.execution.coverage.programs]
    libraries = filter(None, map(LIBRARY.search, (*programs, *outcome.execution.inputs)))
    if any(LIBRARIES.get(library[1]) is sanitizer for library in libraries):
        return True
    return any(is_sanitized(sanitizer, file) for path in programs if (file := find_file(path)))


@cache
def is_sanitized(sanitizer: Sanitizer, program: Path) -> bool:
    with suppress(OSError, ValueError):
        return has_any_mark(program, ENTRY_POINTS[sanitizer])
    return False
