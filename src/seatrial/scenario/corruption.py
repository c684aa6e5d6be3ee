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
    """Choose a random Raft group among the log files in `paths`, and return the path of its newest file."""
    newest_of: dict[str, str] = {}
    for path in sorted(paths):
        newest_of[path.rpartition("/")[0]] = path
    return rng.choice(sorted(newest_of.values()))


def end_of(content: bytes) -> int:
    """Return an offset in a log file's content that is at or just past the end of the written data.

    Unused space reads as zeros, but a write may also end in zeros. The result is therefore `GAP_BYTES` past the last
    nonzero byte.
    """
    return len(content.rstrip(b"\0")) + GAP_BYTES


def torn_write(rng: Rng) -> bytes:
    """Return a short string of random nonzero bytes that imitates the beginning of an interrupted write."""
    return bytes(rng.integer(1, 255) for _ in range(rng.integer(*TORN_BYTES)))


def truncated(content: bytes, rng: Rng) -> bytes:
    """Return a log file's content with the last 20 to 80 % of its written data replaced by zeros.

    This imitates a file system that has lost the data.
    """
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
