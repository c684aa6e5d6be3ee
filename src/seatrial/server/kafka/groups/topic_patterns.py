"""Regular expressions over topic names, as members of the consumer protocol send them (KIP-848), by RE2 itself.

Rule: matching takes time that is linear in the name, whatever the expression is, because any client may send one.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Final

MEMORY_BYTES_MAX: Final = 1 << 20  # of one expression: what would take more is refused
KNOWN_MAX: Final = 20_000  # names whose answer is kept


class InvalidPattern(ValueError):
    """It is none, or a too large one; the message says what is wrong."""


class TopicPattern:
    """One expression, which has to match a whole name.  Raises InvalidPattern."""

    def __init__(self, text: str) -> None:
        import re2  # takes as long as all the rest of a start's imports for the protocol, and few clients ask for it

        options = re2.Options()
        options.log_errors = False
        options.max_mem = MEMORY_BYTES_MAX
        try:
            self._pattern = re2.compile(text, options)
        except re2.error as error:
            (why,) = error.args
            raise InvalidPattern(why.decode(errors="replace")) from error
        self.matches = lru_cache(KNOWN_MAX)(self._matches)

    def _matches(self, name: str) -> bool:
        return self._pattern.fullmatch(name) is not None
