"""Translates the tokens of many lines of simple EDN to JSON at once, with NumPy.

Invariant: tokens are recognized by their position, and the inside of a string or a keyword never changes. A line either
keeps its meaning or becomes invalid JSON, and then needs the parser in `edn`.
"""

from __future__ import annotations

from typing import Any, Final, TypeAlias

import numpy as np

Column: TypeAlias = np.ndarray[Any, Any]
_RECORD_TAG: Final = b"#jepsen.history.Op"
_KEYWORD_MAX: Final = 64
_IN_KEYWORD: Final = np.array([code < 128 and (chr(code).isalnum() or chr(code) in "-_?./") for code in range(256)])
_QUOTE, _COLON, _COMMA, _SPACE = b'":, '


def as_json(block: bytes) -> bytes:
    """Return the JSON for some whole lines, each of which ends with a newline."""
    if b"#" in block or b'"' in block:
        block = b"\n".join(map(_simple_line, block.split(b"\n")))
    codes = np.frombuffer(block, np.uint8)
    bare = codes * ~np.logical_xor.accumulate(codes == _QUOTE) if b'"' in block else codes  # strings are zeros
    separates = bare == _SPACE
    separates[1:] &= bare[:-1] != _COMMA
    text = codes + separates.view(np.uint8) * np.uint8(_COMMA - _SPACE)
    starts, ends = _keywords(bare)
    is_name = (bare[starts - 1] == ord("{")) | (bare[starts - 2] == _COMMA)  # a key of a map
    text[starts] = _QUOTE
    text[ends[is_name & separates[ends]]] = _COLON
    nils = _nils(bare)
    text[nils + 1] = ord("u")
    inserted = np.repeat(np.frombuffer(b'"l', np.uint8), (len(ends), len(nils)))
    return np.insert(text, np.concatenate((ends, nils + 2)), inserted).tobytes()


def _simple_line(line: bytes) -> bytes:
    """Return a line without the tag of Jepsen's records, or invalid JSON if its quotes do not delimit its strings."""
    return b"?" if b"\\" in line or line.count(b'"') % 2 else line.removeprefix(_RECORD_TAG)


def _keywords(codes: Column) -> tuple[Column, Column]:
    """Return the position of each keyword's colon, and the position after its end."""
    starts = np.flatnonzero(codes == _COLON)
    ends = starts + 1
    for _ in range(_KEYWORD_MAX):
        goes_on = _IN_KEYWORD.take(codes.take(ends))
        if not goes_on.any():
            break
        ends += goes_on
    return starts, ends


def _nils(codes: Column) -> Column:
    """Return the position of each token that begins with nil."""
    found = np.flatnonzero(codes == ord("n"))
    for distance, code in ((-1, _SPACE), (1, ord("i")), (2, ord("l"))):
        found = found[codes[found + distance] == code]
    return found
