"""Places in the source of a program, and the threads that wait at them."""

from __future__ import annotations

import re
from pathlib import PurePosixPath
from typing import Final, NamedTuple

_RUNTIME_FILE: Final = re.compile(r"/lib/python[\d.]+t?/(?!\w+-packages/)|^<frozen |^node:|^/rustc/")
_RUNTIME_FUNCTION: Final = re.compile(
    r"(?:javax?|jdk|sun|com\.sun|kotlin|scala|runtime|sync|log|reflect)\.|internal/|panic$|go\.uber\.org/zap"
    r"|<?(?:std|core|alloc)::|.*\.(?:Panic|Fatal)(?:f|ln)?$"
)
_GO_LIBRARY: Final = re.compile(
    r"(?:bufio|bytes|compress|container|context|crypto|database/sql|encoding|errors|fmt|hash|io|log|maps|math|net|os"
    r"|path|regexp|slices|sort|strconv|strings|sync|syscall|time)[./]"
)


class Frame(NamedTuple):
    """A place in a program's source. The function or the line may be unknown."""

    function: str
    file: str
    line: str

    @property
    def location(self) -> str:
        name = PurePosixPath(self.file).name
        return f"{name}:{self.line}" if self.line else name

    @property
    def place(self) -> str:
        """The function, which survives edits of the file, or else the location."""
        return self.function or self.location

    @property
    def is_of_runtime(self) -> bool:
        if self.file.endswith(".go") and _GO_LIBRARY.match(self.function):
            return True
        return bool(_RUNTIME_FILE.search(self.file) or _RUNTIME_FUNCTION.match(self.function))


LOCK, CONDITION, CHANNEL = "a lock", "a condition", "a channel"


class Waiters(NamedTuple):
    """The threads of a node that were at one place during an outage.

    Attributes:
        frames: The calls in the program's own code, the innermost first.
        waits_for: "a lock" or the like, or "" for input, a timer or anything else.
        is_stuck: Whether an idle node has no such threads.
        is_blamed: Whether these may be the cause, because they hold or await a lock, or cannot send.
    """

    node: int
    frames: tuple[Frame, ...]
    waits_for: str = ""
    count_of_threads: int = 1
    is_stuck: bool = False
    is_blamed: bool = False

    def describe(self) -> str:
        threads = "a thread" if self.count_of_threads == 1 else f"{self.count_of_threads} threads"
        verb = "waits" if self.count_of_threads == 1 else "wait"
        what = f" for {self.waits_for}" if self.waits_for else ""
        calls = [f"{one.function} ({one.location})" if one.file else one.function for one in self.frames]
        return f"{threads} of node {self.node} {verb}{what} in {', called from '.join(calls)}"
