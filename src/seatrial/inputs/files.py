"""Read text and TOML files as editors save them, including byte-order marks, UTF-16 and Windows line endings.

A syntax error names the line and column and shows the line.
"""

from __future__ import annotations

import errno
import re
from json import detect_encoding
from pathlib import Path
from typing import Any, Final

PACKAGE: Final = Path(__file__).parents[1]
SHOWN_MAX: Final = 80
SETTINGS_MAX: Final = 32 << 20  # bytes; the stored plan of a day's run has less than half of that
_PLACE: Final = re.compile(r" \(at (?:line (\d+), column (\d+)|end of document)\)$")


def shipped(name: str) -> Path:
    """Return the path of a bundled file or directory, such as `docs`, in the installed package or in a checkout."""
    inside = PACKAGE / name
    return inside if inside.exists() else PACKAGE.parents[1] / name  # an editable install from a checkout


def read_settings(path: Path) -> bytes:
    """Read a file of settings, such as a trial or a plan. Raises OSError, also if it is too large to be one."""
    with path.open("rb") as file:
        data = file.read(SETTINGS_MAX + 1)
    if len(data) > SETTINGS_MAX:
        raise OSError(errno.EFBIG, f"the file is too large; the limit is {SETTINGS_MAX >> 20} MiB", str(path))
    return data


def text_of(data: bytes) -> str:
    """Decode a file and normalize its line endings. Raises ValueError that names the line with an invalid byte."""
    # JSON's detection by byte-order mark or zero bytes works for any text that starts with two ASCII characters.
    try:
        text = data.decode(detect_encoding(data))
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise ValueError(
            f"line {line}: byte 0x{data[error.start]:02x} is not {error.encoding.upper()}; save the file as UTF-8"
        ) from None
    return text.removeprefix("\ufeff").replace("\r\n", "\n").replace("\r", "\n")


def toml_of(data: bytes) -> dict[str, Any]:
    """Parse a TOML file. Raises ValueError, for example `line 3, column 8: invalid value: system = own`."""
    import tomllib  # imported late, so that a node without a config file starts faster

    text = text_of(data)
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise ValueError(f"not TOML: {_explained(str(error), text)}") from None
    except RecursionError:
        raise ValueError("not TOML: tables or lists are nested too deeply") from None


def _explained(message: str, text: str) -> str:
    lines = text.rstrip().split("\n")
    place = _PLACE.search(message)
    if place is None:
        return message
    if place[1] is None:
        line, column = len(lines), len(lines[-1]) + 1
    else:
        line, column = int(place[1]), int(place[2])
    said = message[: place.start()]
    shown = lines[line - 1].strip() if line <= len(lines) else ""
    begun = lines[line - 1][column - 1 : column] if line <= len(lines) else ""
    hint = ""
    if begun.isspace() and begun not in " \t\n":
        hint = "; this is a non-ASCII space, such as a non-breaking one; replace it with a plain space"
    elif said == "Invalid value" and (begun.isalpha() or begun in tuple("“”‘’./")):
        hint = '; put text in straight "quotes"'
    return f"line {line}, column {column}: {said[:1].lower()}{said[1:]}: {shown[:SHOWN_MAX]}{hint}"
