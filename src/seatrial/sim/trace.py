"""The trace of a run, with one line for each callback and each delivered segment, and a digest of all lines.

    1204 node-1 KafkaConnection._flush_turn
    1350 tcp 7 node-1>node-2 118 3f2a9c01

Invariant: lines are generated in the same way whether or not they are read, so that observing a run does not change it.
Skipping them would change the allocations, and with them the addresses of later objects.
"""

from __future__ import annotations

import hashlib
from asyncio import Task
from collections.abc import Callable, Iterable
from itertools import zip_longest
from typing import Any, Final
from zlib import crc32

BLOCK_LINES: Final = 256  # lines that are hashed and passed to the sink together
SHOWN_BEFORE: Final = 3

Sink = Callable[[str], object]


class Trace:
    """A collector of trace lines.

    Args:
        sink: If given, it receives the lines in blocks of text that end with a newline.

    Attributes:
        is_shown: Whether there is a sink, without which `remark` has no effect.
        lines: The number of lines flushed so far.
    """

    __slots__ = ("_block", "_hash", "_sink", "is_shown", "lines")

    def __init__(self, sink: Sink | None = None) -> None:
        self._block: list[str] = []
        self._hash = hashlib.blake2b(digest_size=16)
        self._sink = sink
        self.is_shown = sink is not None
        self.lines = 0

    def callback(self, now_us: int, host: str, callback: Any) -> None:
        owner = getattr(callback, "__self__", None)
        if isinstance(owner, Task):  # nearly half of all callbacks
            name = getattr(owner.get_coro(), "__qualname__", "") or name_of(callback)
        else:
            name = getattr(callback, "__qualname__", "") or name_of(callback)
        block = self._block
        block.append(f"{now_us} {host} {name}")
        if len(block) >= BLOCK_LINES:
            self.flush()

    def segment(self, now_us: int, connection: int, link: str, data: bytes) -> None:
        self.line(f"{now_us} tcp {connection} {link} {len(data)} {crc32(data):08x}")

    def line(self, text: str) -> None:
        block = self._block
        block.append(text)
        if len(block) >= BLOCK_LINES:
            self.flush()

    def remark(self, text: str) -> None:
        """Write a line to the sink without adding it to the digest. Use it to annotate what other lines record."""
        if self._sink is not None:
            self.flush()
            self._sink(text + "\n")

    def flush(self) -> None:
        """Hash the collected lines and pass them to the sink."""
        if not self._block:
            return
        self.lines += len(self._block)
        self._block.append("")
        text = "\n".join(self._block)
        self._block.clear()
        self._hash.update(text.encode())
        if self._sink is not None:
            self._sink(text)

    def digest(self) -> str:
        """Return the hexadecimal digest of all lines so far."""
        self.flush()
        return self._hash.hexdigest()


def name_of(callback: Any) -> str:
    """Return a callback's name without any address: the coroutine for a task step, otherwise the function."""
    owner = getattr(callback, "__self__", None)
    if isinstance(owner, Task):
        return getattr(owner.get_coro(), "__qualname__", None) or type(owner.get_coro()).__name__
    name: str | None = getattr(callback, "__qualname__", None)
    if name is not None:
        return name
    wrapped = getattr(callback, "func", None)  # functools.partial
    return type(callback).__name__ if wrapped is None else name_of(wrapped)


def compare_traces(one: Iterable[str], other: Iterable[str]) -> str | None:
    """Find the first difference between two traces.

    Args:
        one: The lines of the first trace.
        other: The lines of the second trace.

    Returns:
        A description of the first differing line and the lines before it, or None if the traces are equal.
    """
    before: list[str] = []
    for number, (left, right) in enumerate(zip_longest(one, other), 1):
        if left != right:
            shown = "".join(f"    {line}\n" for line in before[-SHOWN_BEFORE:])
            return f"line {number} differs:\n{shown}  < {_format_line(left)}\n  > {_format_line(right)}"
        before.append(left.rstrip("\n"))
        if len(before) > SHOWN_BEFORE:
            del before[0]
    return None


def _format_line(line: str | None) -> str:
    return "(the trace ends here)" if line is None else line.rstrip("\n")
