"""Pure functions that corrupt the log files of the built-in server.

    torn-tail   a partial write follows the end of the newest log file; the node must truncate it
    truncate    a log file has lost its durable end; the node must reject it
    bit-flip    one bit in the first half of a log file is flipped; the node must reject or repair it

Only the last two change acknowledged bytes. This module relies only on the names of log files and on their unused space
reading as zeros.
"""

from __future__ import annotations

from collections.abc import Collection

from seatrial.env import Rng

GAP_BYTES = 8  # a complete write may end with this many zeros
TORN_BYTES = (9, 40)


def is_log_file(path: str) -> bool:
    return path.rpartition("/")[2].startswith("segment-")


def newest(paths: Collection[str], rng: Rng) -> str:
    """Return the newest log file of a random group."""
    newest_of: dict[str, str] = {}
    for path in sorted(paths):
        newest_of[path.rpartition("/")[0]] = path
    return rng.choice(sorted(newest_of.values()))


def end_of(content: bytes) -> int:
    """Return the end of the written data. It may be too high by up to `GAP_BYTES`."""
    return len(content.rstrip(b"\0")) + GAP_BYTES


def torn_write(rng: Rng) -> bytes:
    """Return the random start of an incomplete write. It contains no zero byte."""
    return bytes(rng.integer(1, 255) for _ in range(rng.integer(*TORN_BYTES)))


def truncated(content: bytes, rng: Rng) -> bytes:
    """Replace the end of the written data with zeros, as a file system returns lost data."""
    used = len(content.rstrip(b"\0"))
    kept = int(used * rng.uniform(0.2, 0.8))
    return content[:kept] + bytes(len(content) - kept)


def flipped(content: bytes, rng: Rng) -> bytes:
    """Flip one bit in the first half of the written data."""
    used = len(content.rstrip(b"\0"))
    place = rng.integer(0, max(0, used // 2 - 1))
    changed = bytearray(content)
    changed[place] ^= 1 << rng.integer(0, 7)
    return bytes(changed)
