"""Topic subscription patterns of the consumer protocol (KIP-848), matched with RE2.

Any client may send a pattern, so matching must take linear time in the name's length for every pattern.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Final

MEMORY_BYTES_MAX: Final = 1 << 20  # per pattern; a larger one is rejected
KNOWN_MAX: Final = 20_000  # the number of cached match results


class InvalidPattern(ValueError):
    """The pattern is invalid or too large."""


class TopicPattern:
    """A compiled pattern, which must match a whole topic name. Raises InvalidPattern."""

    def __init__(self, text: str) -> None:
        import re2  # as slow to import as the rest of the protocol code, and rarely needed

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
