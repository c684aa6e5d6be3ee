"""Writes the arguments of a command as one line, with the quoting of redis-cli. Recordings and scripts store that line.

In a script, a word without quotes may be a placeholder:

    {key}, {key}:b, {key}:c    the keys of the object
    {XADD:2}                   the reply to the object's second accepted XADD, or to its last one if it had fewer
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from seatrial.harness.operations.resp.framing import unescaped

KEYS: Final = ("{key}", "{key}:b", "{key}:c")
REFERENCE: Final = re.compile(r"\{(?P<command>[A-Z][A-Z0-9._-]*):(?P<number>[1-9]\d{0,8})\}")
_PLAIN: Final = re.compile(rb"[!#-&(-\[\]-z|~]+")  # printable, without quotes, backslashes and braces
_SPECIAL: Final = re.compile(rb"[^ !#-\[\]-~]")
_WORD: Final = re.compile(r'"((?:[^"\\]|\\.)*)"(?!\S)|([^\s"]+)(?!\S)|(\S)', re.DOTALL)

Word = bytes | str  # Text is a placeholder.


def line_of(words: Iterable[Word]) -> str:
    return " ".join(word if isinstance(word, str) else _quoted(word) for word in words)


def _quoted(word: bytes) -> str:
    if _PLAIN.fullmatch(word):
        return word.decode()
    return '"' + _SPECIAL.sub(lambda found: b"\\x%02x" % found[0][0], word).decode() + '"'


def words_of(line: str) -> list[Word]:
    """Parse a line. Raises ValueError."""
    words: list[Word] = []
    for word in _WORD.finditer(line):
        quoted, plain, stray = word.groups("")
        if stray:
            raise ValueError(f"a quote is not closed, or is inside a word, in {line!r:.80}")
        if plain in KEYS or REFERENCE.fullmatch(plain):
            words.append(plain)
        else:
            words.append(plain.encode() or unescaped(quoted.encode()))
    return words
