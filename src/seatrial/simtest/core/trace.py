"""The trace lines of a core-level run, and its digest, which is a hash of every event that changed state.

Invariant: the digest depends only on the case, not on the process or on whether a trace is printed.
"""

from __future__ import annotations

import hashlib
from array import array
from typing import Any, Final

from seatrial.server.raft.describe import describe_message
from seatrial.server.raft.messages import Message

TIME_BITS: Final = 48
_CHUNK: Final = 65_536


def describe(message: Any) -> str:
    """Format a message of any core as one line."""
    return describe_message(message) if isinstance(message, Message) else repr(message)


class Digest:
    """A running hash of a run's events, each of which is encoded as one integer.

    `numbers` buffers the events that are not yet hashed, because hashing in large chunks is ten times as fast. Hot
    paths append `now_us + (code << TIME_BITS)` to it directly, where `code` identifies the event. They must call
    `flush_if_large` periodically.
    """

    def __init__(self) -> None:
        self.numbers: list[int] = []
        self._hash = hashlib.blake2b(digest_size=16)

    def flush_if_large(self) -> None:
        if len(self.numbers) >= _CHUNK:
            self._flush()

    def text(self, text: str) -> None:
        self._flush()
        self._hash.update(text.encode())

    def _flush(self) -> None:
        self._hash.update(array("q", self.numbers).tobytes())
        self.numbers.clear()

    def hexdigest(self) -> str:
        self._flush()
        return self._hash.copy().hexdigest()
