"""Parse sizes from the command line and from files."""

from __future__ import annotations


def size_bytes(text: str) -> int:
    """Parse "100", "4k", "500MB" or "2GiB" into bytes. A kilobyte has 1,024 bytes. Raises ValueError with examples."""
    import humanfriendly  # Few commands are given a size, and the import would slow the start of all others.

    try:
        size: int = humanfriendly.parse_size(text, binary=True)
    except (humanfriendly.InvalidSize, ValueError, OverflowError):
        raise ValueError(f"{text!r:.40} is not a size; write for example 100, 4KiB or 500MB") from None
    return size
