"""Makes text from histories, clients and node logs safe to print on a terminal."""

from __future__ import annotations

import re
from typing import Final

# C1 controls, line separators and bidirectional overrides use the escape that is also valid inside a JSON string.
_ESCAPES: Final = {
    **{code: f"\\x{code:02x}" for code in range(0x20) if chr(code) not in "\t\n"},
    **{code: f"\\u{code:04x}" for code in (*range(0x7F, 0xA0), *range(0x2028, 0x202F), *range(0x2066, 0x206A))},
    **{code: f"\\u{code:04x}" for code in range(0xD800, 0xE000)},  # a lone surrogate cannot be encoded
}
_COLOR: Final = re.compile(r"\x1b\[[0-9;:]*[mK]")


def without_colors(text: str) -> str:
    """Remove the escape sequences that set a color, which many programs write to their logs."""
    return _COLOR.sub("", text)


def printable(text: str) -> str:
    """Replace control characters, except tabs and newlines, with visible escapes."""
    return text.translate(_ESCAPES)


def printable_line(text: str) -> str:
    """Replace control characters, including newlines but not tabs, with visible escapes.

    The text then stays on one line and cannot imitate other output.
    """
    return printable(text).replace("\n", "\\n")


def printable_block(text: str) -> str:
    """Escape a message of several lines, and indent all but the first, so that none can imitate other output."""
    return re.sub(r"\n(?=\S)", "\n  ", printable(text))
